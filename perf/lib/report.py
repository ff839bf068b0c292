"""Writes the result of a comparison as JSON and Markdown, with a plot for each contest."""

import datetime
import json
import shutil
import subprocess

from .contests import METRICS
from .numbers import Ratio, median, median_round, verdict, widened
from .place import commit, machine, machine_text
from .turns import medians

MIB = 1 << 20
# The headings of reports by the names of their files.
HEADINGS = {"compare": "The broker compared with others", "baseline": "The broker compared with an older build"}
CLOSED_LOOP = "Closed loop: each request waits for the answer to the last one, which is blind to stalls."


def judged(contest, placement, rounds):
    """Each limit of a contest with its result."""
    ours = contest.sides[0].name

    def column(side, metric):
        return [measured[side].get(metric) for measured in rounds]

    for limit in contest.limits:
        row = {
            "contest": contest.name,
            "title": contest.title,
            "placement": placement,
            "metric": limit.metric,
            "beside": limit.beside,
        }
        at_most = limit.at_most
        if limit.beside:
            found = spread(Ratio.of(column(ours, limit.metric), column(limit.beside, limit.metric)))
        else:
            measured = [value for value in column(ours, limit.metric) if value is not None]
            found = {"value": median(measured), "min": min(measured), "max": max(measured)} if measured else {}
        if limit.again:
            again = Ratio.of(column(limit.again, limit.metric), column(limit.beside, limit.metric))
            at_most = widened(at_most, again)
            row["again"] = rounded(spread(again))
        yield row | {"at_most": at_most} | rounded(found) | {"verdict": verdict(found.get("value"), at_most)}


def spread(ratio):
    """A ratio as the fields of a limit's result."""
    return {"value": ratio.median, "min": ratio.smallest, "max": ratio.largest} if ratio else {}


def rounded(found):
    return {key: round(value, 4) for key, value in found.items()}


def ratios(contest, rounds):
    """The ratios of ours over every other side, with or without a limit."""
    ours = contest.sides[0].name
    found = {}
    for side in contest.sides[1:]:
        columns = {
            metric: Ratio.of(*([measured[name].get(metric) for measured in rounds] for name in (ours, side.name)))
            for metric in ("p50", "p99", "p999", "cpu_us", "with_store_us", "peak_bytes", "bytes_each", "interval_us")
        }
        found[side.name] = {
            metric: {"median": round(ratio.median, 4), "min": round(ratio.smallest, 4), "max": round(ratio.largest, 4)}
            for metric, ratio in columns.items()
            if ratio
        }
    return found


def tail(results):
    """The longest latency of the broker in any run. It shows missed wake-ups, whose pops wait for their timeout."""
    longest = [
        (measured[side.name]["max"], f"{contest.title}, {placement}")
        for (contest, placement), rounds in results.items()
        for side in contest.sides
        if side.server == "queen"
        for measured in rounds
        if measured[side.name].get("max")
    ]
    return max(longest, default=None)


def faults(results):
    """The findings of the load generator's checks, as pairs of a side and a text."""
    for (contest, placement), rounds in results.items():
        for number, measured in enumerate(rounds, 1):
            for side in contest.sides:
                for kind, count in measured[side.name]["faults"].items():
                    yield side, f"{side.name}: {count:,} {kind} ({contest.title}, {placement}, round {number})"


def write(output, command, turns, results, versions, plot_with, kind="compare"):
    """Writes KIND-DATE.json, KIND-DATE.md and the plots in KIND-DATE/ to `output`. Returns the Markdown.

    `kind` is one of HEADINGS.
    """
    date = datetime.datetime.now(datetime.timezone.utc).isoformat(timespec="seconds")
    name = f"{kind}-{date[:10]}"
    output.mkdir(parents=True, exist_ok=True)
    plots = output / name
    shutil.rmtree(plots, ignore_errors=True)
    longest = tail(results)
    result = {
        "date": date,
        "command": command,
        "commit": commit(),
        "machine": machine(),
        "peers": versions,
        "rounds": turns.timing.rounds,
        "warmup_s": turns.timing.warmup_s,
        "measured_s": turns.timing.measured_s,
        "limits": [row for held, rounds in results.items() for row in judged(*held, rounds)],
        "longest_us": longest and {"value": longest[0], "where": longest[1]},
        "faults": [text for _, text in faults(results)],
        "contests": [
            contest_result(turns, contest, placement, rounds)
            | {"plot": plot(plots, contest, placement, rounds, plot_with)}
            for (contest, placement), rounds in results.items()
        ],
    }
    (output / f"{name}.json").write_text(json.dumps(result, indent=1) + "\n")
    text = markdown(result, kind)
    (output / f"{name}.md").write_text(text)
    return text


def contest_result(turns, contest, placement, rounds):
    """All measurements of a contest in one placement."""
    return {
        "name": contest.name,
        "title": contest.title,
        "placement": placement,
        "commands": {side.name: command_text(turns, contest, placement, side, rounds) for side in contest.sides},
        "medians": {side.name: medians(rounds, side.name) for side in contest.sides},
        "ratios": ratios(contest, rounds),
        "rounds": [{side: figures(run) for side, run in measured.items()} for measured in rounds],
    }


def figures(run):
    """A measurement without the path of its scratch file."""
    return {metric: value for metric, value in run.items() if metric != "report"}


def command_text(turns, contest, placement, side, rounds):
    """The command that generated the load of a side, so that it can be repeated."""
    if contest.publications or contest.pipelined or contest.language:
        return f"perf/compare --only {contest.name}"
    if side.script:
        return f"wrk -t1 -c16 -s perf/wrk/{side.script}"
    pace = contest.pace
    if contest.share_of_peak:
        pace = ("--rate", f"{rounds[0][side.name]['paced_per_s']:.0f}", "--arrivals", "poisson")
    return " ".join([*turns.load_command(contest, placement, side), *pace])


def plot(plots, contest, placement, rounds, plot_with):
    """Plots all sides of the round in which ours had its median latency. Returns the name of the file, or None."""
    is_first_placement = placement == contest.placements[0]
    number = median_round([measured[contest.sides[0].name].get("p50") for measured in rounds])
    if not is_first_placement or number is None or contest.language:
        return None
    # A side without a latency, such as wrk's, has no curve.
    reports = [run["report"] for run in rounds[number].values() if run.get("p50") and "report" in run]
    plots.mkdir(parents=True, exist_ok=True)
    file = plots / f"{contest.name}.svg"
    drawn = subprocess.run([plot_with, "plot", *reports, "-o", file], capture_output=True, text=True)
    if drawn.returncode != 0:
        print(f"no plot of {contest.name}: {drawn.stderr.strip()}", flush=True)
        return None
    return f"{plots.name}/{file.name}"


def markdown(result, kind):
    """The result as Markdown."""
    itself = " baseline over itself |" if kind == "baseline" else ""
    lines = [
        f"# {HEADINGS[kind]}, {result['date'][:10]}",
        "",
        f"`{result['command']}` at {result['commit']}, on {machine_text(result['machine'])}.",
        "",
        f"Rounds: {result['rounds']}. Each side in turns, {result['measured_s']:g} s after {result['warmup_s']:g} s of"
        " warm-up unless its command says otherwise, on a new server for every run."
        " A ratio is ours over the other's within one round. The figure is the"
        " median of the rounds, with the smallest and the largest in brackets. *Pinned*: the server runs on core 0, the"
        " load on core 1. *Free*: the kernel places both, except the broker's own shards. The broker has one data shard"
        " (`QUEEN_DATA_CPUS=0`) unless stated otherwise. perf/README.md says how to read this.",
        "",
        *(f"- {version}" for version in result["peers"].values()),
        "",
        "## Limits",
        "",
        f"| contest | compared with | placement | metric | result |{itself} limit | |",
        "|---|---|---|---|---|---|---|" + ("---|" if itself else ""),
        *map(limit_row, result["limits"]),
    ]
    if result["longest_us"]:
        longest_us, where = result["longest_us"].values()
        lines += ["", f"Our longest latency in any run: {figure('max', longest_us)} ({where})."]
    if result["faults"]:
        lines += ["", "Findings of the load generator's checks:", "", *(f"- {text}" for text in result["faults"])]
    for contest in result["contests"]:
        lines += contest_section(contest)
    return "\n".join(lines) + "\n"


def limit_text(row):
    """A limit and its result as a line for the terminal."""
    found, *again, at_most = limit_figures(row)
    beside = f" over {row['beside']}" if row["beside"] else ""
    itself = f" ({row['beside']} over itself: {again[0]})" if again else ""
    return f"{row['verdict']}: {METRICS[row['metric']]}{beside} {found}, at most {at_most}{itself}"


def limit_row(row):
    """The same as a row of the Markdown table."""
    figures_text = " | ".join(limit_figures(row))
    held = {"not held": "**not held**"}.get(row["verdict"], row["verdict"])
    beside, metric = row["beside"] or "—", METRICS[row["metric"]]
    return f"| {row['title']} | {beside} | {row['placement']} | {metric} | {figures_text} | {held} |"


def limit_figures(row):
    """The result and the limit, as ratios or with their unit. Between them, if measured, the baseline over itself."""
    # The limit for a baseline is so close to 1 that two digits would not show whether it is held.
    digits = 3 if "again" in row else 2

    def show(value):
        return f"{value:.{digits}f}" if row["beside"] else figure(row["metric"], value)

    def range_text(found):
        if row["beside"]:
            return Ratio(found["value"], found["min"], found["max"]).range_text(digits)
        return f"({show(found['min'])} to {show(found['max'])})"

    results = [row, row["again"]] if "again" in row else [row]
    texts = [f"{show(found['value'])} {range_text(found)}" if "value" in found else "—" for found in results]
    return [*texts, show(row["at_most"])]


def contest_section(contest):
    title = contest["title"][0].upper() + contest["title"][1:]
    lines = ["", f"## {title}, {contest['placement']}", ""]
    commands = list(dict.fromkeys(f"`{command}`" for command in contest["commands"].values()))
    is_open_loop = "--rate" in commands[0] or "flood" in commands[0]
    lines += [", ".join(commands) + ("" if is_open_loop else f". {CLOSED_LOOP}"), ""]
    measured = {metric for values in contest["medians"].values() for metric, value in values.items() if value}
    # The rate column already shows the time per message.
    columns = [metric for metric in METRICS if metric in measured - {"interval_us"}]
    lines += ["| medians | rate | " + " | ".join(METRICS[metric] for metric in columns) + " |"]
    lines += ["|---" * (len(columns) + 2) + "|"]
    for side, values in contest["medians"].items():
        cells = [figure(metric, values.get(metric)) for metric in columns]
        lines.append(f"| {side} | {values['rate_per_s']:,.0f}/s | " + " | ".join(cells) + " |")
    for side, found in contest["ratios"].items():
        cells = [str(Ratio(*found[metric].values())) if metric in found else "—" for metric in columns]
        # The inverse of the ratio of times per message is the ratio of rates.
        rate = str(Ratio.among([1 / value for value in found["interval_us"].values()])) if "interval_us" in found else "—"
        lines.append(f"| *ours over {side}* | {rate} | " + " | ".join(cells) + " |")
    if contest["plot"]:
        lines += ["", f"![{contest['title']}]({contest['plot']})"]
    return lines


def figure(metric, value):
    """A measured value with its unit."""
    if value is None:
        return "—"
    if metric == "peak_bytes":
        return f"{value / MIB:,.1f} MiB"
    if metric == "missed_share":
        return f"{value:.1%}"
    if metric == "commits_each":
        return f"{value:.3f}"
    if metric == "bytes_each":
        return f"{value:,.0f} bytes"
    return f"{value / 1000:,.2f} ms" if value >= 10_000 else f"{value:,.1f} µs"
