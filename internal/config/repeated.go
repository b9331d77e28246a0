package config

import (
	"fmt"
	"regexp"
	"strings"
)

// blockSyntax matches a quoted string, the opening of a kv block, or any other brace.
var blockSyntax = regexp.MustCompile(`(?m)"(?:\\.|[^"\\\n])*"|'[^'\n]*'|(?:^|[ \t,;])kv\s*[:=]?\s*\{|[{}]`)

// repeatedKV warns if the files have several top-level kv blocks. The parser keeps only the last one and leaves no
// trace of the others, so the text is searched. Nested blocks are users' grants.
func repeatedKV(files []source) (warnings []string) {
	var places []string
	for _, f := range files {
		text, depth := commentSyntax.ReplaceAllString(f.text, "$1"), 0
		for _, span := range blockSyntax.FindAllStringIndex(text, -1) {
			switch token := text[span[0]:span[1]]; {
			case token == "}":
				depth--
			case strings.HasSuffix(token, "{"):
				if depth == 0 && token != "{" {
					places = append(places, fmt.Sprintf("%s:%d", f.path, 1+strings.Count(text[:span[0]], "\n")))
				}
				depth++
			}
		}
	}
	if len(places) < 2 {
		return nil
	}
	return []string{fmt.Sprintf("only the last of several kv blocks takes effect; merge those at %s", strings.Join(places, ", "))}
}
