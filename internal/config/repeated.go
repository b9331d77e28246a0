package config

import (
	"fmt"
	"regexp"
	"strings"
)

// blockSyntax matches a quoted string, a brace, or a kv field up to the brace or bracket that opens its value.
var blockSyntax = regexp.MustCompile(`(?m)"(?:\\.|[^"\\\n])*"|'[^'\n]*'|[{}]|(\bkv)\s*[:=]?\s*[{\[]`)

// repeatedKV warns about each block that has several kv fields: the server's settings, or a user's grants. The parser
// returns only the last of them, so this function searches the files' text instead of the parsed values.
func repeatedKV(files []source) (warnings []string) {
	report := func(places []string) {
		if len(places) > 1 {
			warnings = append(warnings, "kv is repeated, and only the last one takes effect; merge those at "+strings.Join(places, ", "))
		}
	}
	open := [][]string{nil} // The places of the kv fields in each open block. All files share the outermost one.
	for _, f := range files {
		text := commentSyntax.ReplaceAllString(f.text, "$1")
		for _, m := range blockSyntax.FindAllStringSubmatchIndex(text, -1) {
			inner := len(open) - 1
			if m[2] >= 0 {
				open[inner] = append(open[inner], fmt.Sprintf("%s:%d", f.path, 1+strings.Count(text[:m[0]], "\n")))
			}
			switch last := text[m[1]-1]; {
			case last == '{':
				open = append(open, nil)
			case last == '}' && inner > 0:
				report(open[inner])
				open = open[:inner]
			}
		}
		open = open[:1]
	}
	report(open[0])
	return warnings
}
