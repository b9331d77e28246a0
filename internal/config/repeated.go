package config

import (
	"fmt"
	"regexp"
	"strings"
)

// blockSyntax matches a quoted string, a brace, or a kv field up to the brace that opens its value.
var blockSyntax = regexp.MustCompile(`(?m)"(?:\\.|[^"\\\n])*"|'[^'\n]*'|[{}]|(\bkv)\s*[:=]?\s*{`)

// repeatedKV warns if the server's settings are in several kv blocks. The parser returns only the last of them, so this
// function searches the files' text instead of the parsed values.
func repeatedKV(files []source) (warnings []string) {
	var places []string
	for _, f := range files {
		text, depth := commentSyntax.ReplaceAllString(f.text, "$1"), 0
		for _, m := range blockSyntax.FindAllStringSubmatchIndex(text, -1) {
			if m[2] >= 0 && depth == 0 {
				places = append(places, fmt.Sprintf("%s:%d", f.path, 1+strings.Count(text[:m[0]], "\n")))
			}
			switch text[m[1]-1] {
			case '{':
				depth++
			case '}':
				depth = max(depth-1, 0)
			}
		}
	}
	if len(places) < 2 {
		return nil
	}
	return []string{"kv is repeated, and only the last one takes effect; merge those at " + strings.Join(places, ", ")}
}
