// Colors for JSON and YAML. This is no parser: it splits any text into pieces, and drops or changes none of it.

import { h } from "./dom.js";

/** Longer texts have no colors, so that drawing them stays fast. */
const [LINES_MAX, CHARACTERS_MAX] = [2000, 100_000];

// A string may lack its end. Otherwise each of its quotes would begin another search to the end of the line.
const JSON_TOKEN = /"(?:[^"\\]|\\.)*"?( *:)?|-?\d[\d.eE+-]*|\b(?:true|false|null)\b/g;
const YAML_HEAD = /^( *(?:- +)*)((?:"[^"]*"|'[^']*'|[^\s"'#[{](?:(?! #).)*?):(?=\s|$|\\r$))?/;
const YAML_FLOW_TOKEN = /"(?:[^"\\]|\\.)*"?:?|'[^']*'?:?|#.*|[^\s,[\]{}]+/g;
const YAML_BLOCK_TOKEN = /"(?:[^"\\]|\\.)*"?|'[^']*'?|#.*|[&*!]\S+|\S(?:(?!\s#).)*/g;
const YAML_LITERAL = /^(?:[-+]?\d+(?:\.\d+)?(?:e[-+]?\d+)?|0x[\da-f]+|true|false|null|~|[&*!]\S+)\s*(?:\\r)?$/i;
const YAML_BLOCK_START = /^\s*(?:[&!]\S+ +)*[|>][-+\d]*(?:\s|$|\\r$)/;

/** Returns the content of each line. @type {(lines: string[], syntax?: ?Syntax) => Child[]} */
export function highlight(lines, syntax) {
  if (!syntax || lines.length > LINES_MAX || lines.join("").length > CHARACTERS_MAX) return lines;
  return syntax === "YAML" ? yaml(lines) : lines.map((line) => marked(line, JSON_TOKEN, ([text, colon]) => (colon ? "field" : text[0] === '"' ? "string" : "literal")));
}

/** Returns a whole text. Without colors it is one text node. @type {(text: string, syntax?: ?Syntax) => Child} */
export function highlightText(text, syntax) {
  const lines = text.split("\n");
  const colored = highlight(lines, syntax);
  return colored === lines ? `${text}\n` : colored.map((line) => h("span", {}, line, "\n"));
}

/** @type {(lines: string[]) => Child[]} */
function yaml(lines) {
  /** @param {string[]} token */
  const kind = ([text]) => (text[0] === "#" || text === "---" ? "comment" : text.endsWith(":") ? "field" : YAML_LITERAL.test(text) ? "literal" : "string");
  // Lines that are indented further than this belong to a block scalar.
  let blockIndent = Infinity;
  return lines.map((line) => {
    if (/^\s*(?:\\r)?$/.test(line) || line.search(/\S/) > blockIndent) return h("span.string", {}, line);
    const [head = "", indent = "", name] = YAML_HEAD.exec(line) ?? [];
    const rest = line.slice(head.length);
    blockIndent = YAML_BLOCK_START.test(rest) ? (name ? indent.length : indent.lastIndexOf("-")) : Infinity;
    return [indent, name && h("span.field", {}, name), marked(rest, /^\s*[[{]/.test(rest) ? YAML_FLOW_TOKEN : YAML_BLOCK_TOKEN, kind)];
  });
}

/** Gives each token the class that `kind` chooses. @type {(text: string, tokens: RegExp, kind: (token: string[]) => string) => Child} */
function marked(text, tokens, kind) {
  const pieces = [];
  let end = 0;
  for (const token of text.matchAll(tokens)) {
    pieces.push(text.slice(end, token.index), h(`span.${kind(token)}`, {}, token[0]));
    end = token.index + token[0].length;
  }
  return [pieces, text.slice(end)];
}
