// Paths are relative to the repository, from where .ci/lint calls ESLint.
import { createRequire } from "node:module";

// Unlike `import`, this looks in NODE_PATH, which names the packages below target/.
const require = createRequire(import.meta.url);

// The JavaScript files of the release 38239ad.
const exempt = [
  "examples/presence.mjs",
  "examples/pricing.mjs",
  "examples/workers.mjs",
  "tests/kafka/node/command-line.mjs",
  "tests/kafka/node/kafkajs.mjs",
  "tests/kafka/node/platformatic.mjs",
];

// These run in a browser.
const page = "shards/data/src/http/page/web/*.js";

export default [
  { ignores: ["**/target/", "**/vendor/", ...exempt] },
  require("@eslint/js").configs.recommended,
  { ignores: [page], languageOptions: { globals: require("globals").node } },
  { files: [page], languageOptions: { globals: require("globals").browser } },
  ...require("typescript-eslint").configs.recommended.map((config) => ({ ...config, files: ["clients/typescript/**/*.ts"] })),
];
