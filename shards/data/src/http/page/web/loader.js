// Stands inline in index.html, and starts the page. During an upgrade, a load balancer may pass the request for a file to
// a broker of another build, which lacks it. Browsers never retry an import, so this first gets each file into their cache.

const ATTEMPTS_MAX = 50;

const { build, files = "" } = document.documentElement.dataset;

/** @param {string} name */
async function prefetch(name) {
  for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
    const response = await fetch(`page/${build}.${name}`);
    await response.blob();
    if (response.ok) return;
  }
}

async function start() {
  await Promise.all(files.split(" ").map(prefetch));
  // The browser's own request for the style sheet may have failed.
  const sheet = { rel: "stylesheet", href: `page/${build}.page.css` };
  document.head.append(Object.assign(document.createElement("link"), sheet));
  await import(`./page/${build}.main.js`);
}

start().catch((error) => {
  document.getElementById("state")?.replaceChildren("The page did not load. Reload it.");
  throw error;
});
