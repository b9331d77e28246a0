package export

import (
	"strings"
	"testing"
)

func TestOptionalKeysOfATemplate(t *testing.T) {
	for text, want := range map[string]string{
		`{{.a}} {{key "b"}} {{index . "c"}} {{index $ "d"}} {{$.e}}`:      "",
		`{{keyOr "a" (keyOr "b" "x")}}`:                                   "a b",
		`{{range tree "web"}}{{.}}{{end}} {{(tree "db").host}}`:           "db.> web.>",
		`{{with .a}}{{.}}{{end}} {{range children "b"}}{{key .}}{{end}}`:  "b.>",
		`{{define "x"}}{{.}} {{keyOr "a" 1}}{{end}} {{template "x" .b}}`:  "a",
		`{{define "x"}}{{range .}}{{end}}{{end}} {{template "x" .}}`:      ">",
		`{{range children "a"}}{{keyOr (printf "a.%s.port" .) 1}}{{end}}`: "> a.>",
		`{{with .a}}{{len $}}{{end}}`:                                     ">",
		`{{with .a}}{{else}}{{.}}{{end}}`:                                 ">",
		`{{$all := .}}`:                                                   ">",
		`{{"a" | tree}}`:                                                  ">",
		`{{tree ""}}`:                                                     ">",
	} {
		parsed, err := ParseTemplate("t", []byte(text))
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(parsed.optional, " "); got != want {
			t.Errorf("%s: got %q, want %q", text, got, want)
		}
	}
}
