// Reading filters and numbers, and writing values and times. These tests need no server and no browser.
import assert from "node:assert/strict";
import { test } from "node:test";
import { DURATIONS, NOT_DURATIONS } from "./support/durations.js";
import { importSource } from "./support/source.js";

process.env.TZ = "America/New_York";
const source = await importSource(
  "api/json",
  ...["call", "cron", "filter", "format", "leader", "outline", "parse"].map((name) => `text/${name}`),
);
const { ExactNumber, firstLine, looksLikeCondition, outline, parseConditions, parseDuration } = source;
const { parseWholeNumber, pretty, problemOf, time } = source;
const NOW = 1_800_000_000_000;

test("a duration is read whole, or refused", () => {
  for (const [text, ms] of Object.entries(DURATIONS)) assert.equal(parseDuration(text), ms, text);
  for (const text of [...NOT_DURATIONS, "PT30S", "01:30:00", "5us", "1,440m"]) assert.equal(parseDuration(text), undefined, text);
});

test("a number has only digits", () => {
  assert.equal(parseWholeNumber("Limit", "070"), 70);
  for (const text of ["", "10k", "1 MB", "1,000", "1.5", "1e3", "0x10", "-1", "9007199254740993"])
    assert.throws(() => parseWholeNumber("Limit", text), /^Error: Limit /, text);
});

test("every word of a typed filter counts", () => {
  for (const [text, expected] of Object.entries({
    " Older: 1h 30m  queue:mail": `added_before_ms=${NOW - 5_400_000}&queue=mail`,
    "newer:9999w": "added_since_ms=0",
    "type:pdf error:no such file: a.pdf": "work_type=pdf&error=no such file: a.pdf",
    "tag:url=http://a": "tag=url:http://a",
    "tag:sum:a=b": "tag=sum:a=b",
  })) {
    const pairs = parseConditions(text, NOW).map((pair) => pair.join("="));
    assert.equal(pairs.join("&"), expected);
  }
});

test("an unclear typed filter is refused", () => {
  for (const [text, message] of Object.entries({
    "older:1month": /needs a duration/,
    "older:1d qeue:mail": /needs a duration/,
    "queue:mail oldr:1d": /needs one name/,
    "older:": /needs a value/,
    "oldr:1d": /Unknown filter “oldr”/,
    "-queue:mail": /Unknown filter/,
    "timeout older:1d": /Unknown filter “timeout”/,
    "error:timeout older:1d": /unclear where error: ends/,
    "queue:a queue:b": /only once/,
    "tag:customer": /key and a value/,
  })) {
    assert.ok(looksLikeCondition(text), text);
    assert.throws(() => parseConditions(text, NOW), message, text);
  }
  for (const text of ["timeout", "older", "TypeError: x is null"]) assert.ok(!looksLikeCondition(text), text);
});

test("an unclear filter in a link is refused", () => {
  const problem = (query) => problemOf(new URLSearchParams(query));
  assert.equal(problem("state=failed&state=pending&tag=a:1&tag=b:&ended_before_ms=0&error=0"), undefined);
  const times = ["", "1d", "1e3", "0x10", "-1", "1.5", "+5", "9007199254740991"].map((value) => `added_since_ms=${value}`);
  for (const query of [...times, "older=1d", "limit=5", "error=", "queue=a&queue=b", "tag=a:1&tag=a:2", "tag=a"])
    assert.match(problem(query) ?? "", /^The filter/, query);
});

const list = (length, item) => Array.from({ length }, (_, index) => item(index));
const nest = (depth, inner) => (depth ? [nest(depth - 1, inner)] : inner);
const flatten = (node) => [node, ...node.rows.flatMap(flatten)];

test("a value of any shape has a small outline", () => {
  const long = "x".repeat(5_000);
  for (const [shape, value] of Object.entries({
    wide: list(100_000, Number),
    cube: list(50, () => list(50, () => list(50, Number))),
    deep: nest(120, list(1_000, Number)),
    texts: list(20, () => list(20, () => long)),
    keys: list(20, () => Object.fromEntries(list(20, (index) => [long + index, 1]))),
    text: long.repeat(200),
    number: [new ExactNumber("9".repeat(500_000))],
  })) {
    const nodes = flatten(outline(value));
    assert.ok(nodes.length <= 401, shape);
    assert.ok(nodes.map(({ label, text = "" }) => label + text).join("").length <= 52_000, shape);
    assert.ok(
      nodes.some(({ rest, label }) => rest > 0 || label.endsWith("…")),
      `${shape} shows that it is cut`,
    );
  }
});

test("a large field hides no other, and its rest can be reached", () => {
  const { rows } = outline({ vectors: list(100, () => list(384, Number)), customer: { name: "Ada" } });
  assert.equal(rows[1].rows[0].text, "Ada");
  const end = outline(list(384, Number), 300);
  assert.deepEqual([end.rows[0].label, end.rows[0].text, end.rows.length, end.rest], ["301", "300", 84, 0]);
  assert.equal(outline(`${"x".repeat(20_000)}end`, 20_000).text, "end");
});

test("errors in rows, and indented JSON, stay small", () => {
  assert.equal(firstLine("x".repeat(16_000)).length, 301);
  assert.equal(pretty({ a: 1 }), '{\n  "a": 1\n}');
  const value = nest(120, list(10_000, Number));
  assert.equal(pretty(value), JSON.stringify(value));
});

test("a time names its zone, and its year if that is another", () => {
  // This hour comes twice.
  assert.equal(time(Date.parse("2021-11-07T05:30Z")), "7 Nov 2021, 01:30 EDT");
  assert.equal(time(Date.parse("2021-11-07T06:30Z"), "seconds"), "7 Nov 2021, 01:30:00 EST");
  assert.match(time(Date.now()), /\d\d:\d\d E[SD]T$/);
});

test("a change of the leader names its cause", () => {
  const said = (cause) => source.describeChange({ leader_id: "n2", cause, gap_ms: 46 }, "n1");
  assert.equal(said("crash"), "n1 crashed. n2 took over after 46 ms.");
  assert.equal(said("hang"), "n1 stopped responding. n2 took over after 46 ms.");
});

test("a payload reads as arguments, wherever it is cut", () => {
  const read = (payload_preview) => source.argumentsOf({ payload_preview });
  const django = '{"django_task": "shop.pay", "args": [[3], "a"], "kwargs": {"tip": {"n": 1.0}}, "priority": 0}';
  for (const [json, text] of [
    [django, '[3], "a", tip={n: 1.0}'],
    [String.raw`{"to":"Zo\u00eb \"}\\u00eb","id":9007199254740993}`, String.raw`to="Zoë \"}\\u00eb", id=9007199254740993`],
    ['{"a":1,"b":["lon…', 'a=1, b=["lon…"]'],
    ['{"a":1,"lon…', "a=1, …"],
    ["[1,2]", "[1, 2]"],
    ['"text"', '"text"'],
    ["{}", ""],
  ])
    assert.equal(read(json), text);
  for (let end = 0; end < django.length; end++) {
    const text = read(`${django.slice(0, end)}…`);
    if (end > django.indexOf("}}") + 1) assert.equal(text, read(django));
    else assert.match(text, /^[^…_]*…[^…]*$/);
  }
});

test("a cron expression is described with Sunday as 0 or 7, and without a count of one", () => {
  const texts = {
    "0 9 * * 0-7": "Every day at 09:00",
    "0 9 * * 7": "On Sundays at 09:00",
    "0 9 * * 5-7": "On Fridays, Saturdays and Sundays at 09:00",
    "*/1 * * * *": "Every minute",
    "5 */1 * * *": "Every hour at :05",
  };
  for (const [cron, text] of Object.entries(texts)) assert.equal(source.describeCron(cron), text, cron);
});
