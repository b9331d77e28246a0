// The editor. It is a large part of the page and is loaded when somebody edits. It lives in a shadow root, since its styles are
// made by script, which the page's security policy allows only there.
import { defaultKeymap, history, historyKeymap, indentWithTab } from "@codemirror/commands";
import { json } from "@codemirror/lang-json";
import { yaml } from "@codemirror/lang-yaml";
import { bracketMatching, HighlightStyle, indentOnInput, indentUnit, syntaxHighlighting } from "@codemirror/language";
import { highlightSelectionMatches, search, searchKeymap } from "@codemirror/search";
import { Compartment, EditorState } from "@codemirror/state";
import { drawSelection, EditorView, highlightActiveLine, highlightSpecialChars, keymap, lineNumbers } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import type { Kind } from "../text";

const colours = HighlightStyle.define([
  { tag: [tags.propertyName, tags.definition(tags.propertyName)], color: "var(--name)" },
  { tag: [tags.string, tags.special(tags.string)], color: "var(--string)" },
  { tag: tags.number, color: "var(--number)" },
  { tag: [tags.bool, tags.null, tags.keyword], color: "var(--word)" },
  { tag: tags.comment, color: "var(--quiet)", fontStyle: "italic" },
]);

const theme = EditorView.theme({
  "&": { height: "100%", color: "var(--text)", backgroundColor: "transparent", fontSize: "13px" },
  "&.cm-focused": { outline: "none" },
  ".cm-scroller": { fontFamily: "var(--mono)", lineHeight: "1.55" },
  ".cm-gutters": { backgroundColor: "transparent", color: "var(--quiet)", border: "none" },
  ".cm-activeLine": { backgroundColor: "var(--faint)" },
  ".cm-cursor": { borderLeftColor: "var(--text)" },
  "&.cm-focused > .cm-scroller > .cm-selectionLayer .cm-selectionBackground, .cm-selectionBackground": { backgroundColor: "var(--marked)" },
  ".cm-panels": { backgroundColor: "var(--raised)", color: "var(--text)", borderColor: "var(--line)" },
});

// Left to type over a selection itself, Chromium keeps its colours in an inline style, which the security policy forbids.
const typeOver = EditorView.domEventHandlers({
  beforeinput(e, view) {
    if (e.inputType !== "insertText" || e.data === null || view.state.selection.main.empty) return false;
    view.dispatch(view.state.replaceSelection(e.data), { userEvent: "input.type", scrollIntoView: true });
    return true;
  },
});

export interface Editor {
  text(): string;
  /** load replaces the text, and takes over its line ends. replace keeps those of the present text. */
  load(text: string): void;
  replace(text: string): void;
  setKind(kind: Kind): void;
  focus(): void;
  destroy(): void;
}

/** endsOf returns CRLF if all lines end with it. In any other text, a CR is an ordinary character, so that no byte changes. */
const endsOf = (text: string) => (text.includes("\r\n") && !/(?<!\r)\n/.test(text) ? "\r\n" : "\n");

export function openEditor(host: HTMLElement, text: string, kind: Kind, changed: () => void): Editor {
  const root = host.shadowRoot ?? host.attachShadow({ mode: "open" });
  const parent = document.createElement("div");
  parent.style.height = "100%";
  root.append(parent);
  const language = new Compartment();
  const of = (k: Kind) => (k === "json" ? json() : k === "yaml" ? yaml() : []);
  let lineBreak = endsOf(text);
  const view = new EditorView({
    parent,
    root,
    state: EditorState.create({
      doc: text.replaceAll(lineBreak, "\n"),
      extensions: [
        lineNumbers(), history(), drawSelection(), indentOnInput(), bracketMatching(), highlightActiveLine(), highlightSelectionMatches(),
        search({ top: true }), indentUnit.of("  "), syntaxHighlighting(colours), theme, typeOver, EditorView.lineWrapping,
        keymap.of([...defaultKeymap, ...searchKeymap, ...historyKeymap, indentWithTab]),
        language.of(of(kind)),
        EditorState.lineSeparator.of("\n"), highlightSpecialChars(),
        EditorView.clipboardInputFilter.of((pasted) => pasted.replace(/\r\n?/g, "\n")),
        EditorView.contentAttributes.of({ "aria-label": "Value" }),
        EditorView.updateListener.of((u) => u.docChanged && changed()),
      ],
    }),
  });
  const replace = (t: string) => view.dispatch({ changes: { from: 0, to: view.state.doc.length, insert: t.replaceAll(lineBreak, "\n") } });
  return {
    text: () => view.state.doc.toString().replaceAll("\n", lineBreak),
    load: (t) => {
      lineBreak = endsOf(t);
      replace(t);
    },
    replace,
    setKind: (k) => view.dispatch({ effects: language.reconfigure(of(k)) }),
    focus: () => view.focus(),
    destroy: () => {
      view.destroy();
      parent.remove();
    },
  };
}
