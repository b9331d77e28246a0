package guide

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	listedCode  = regexp.MustCompile(`(?m)^\| (\d{5}) \|`)
	definedCode = regexp.MustCompile(`(?:define\(|ErrCode: )(\d{5})\b`)
	anyCode     = regexp.MustCompile(`\b[12]0[0-2]\d[1-9]\b|\b[12]0[0-2][1-9]0\b`) // It excludes round numbers, such as 10000.
)

// errors.md lists all of cleat's own codes and only codes that exist. No other page of the manual repeats them.
func TestErrorCodesAreListedOnce(t *testing.T) {
	listed := map[string]bool{}
	for _, m := range listedCode.FindAllStringSubmatch(checkoutFile(t, "docs/errors.md"), -1) {
		if listed[m[1]] {
			t.Errorf("errors.md lists %s twice", m[1])
		}
		listed[m[1]] = true
	}
	defined := map[string]bool{}
	eachFile(t, func(path, text string) {
		switch dir, name := filepath.Split(filepath.ToSlash(path)); {
		case dir == "../../internal/api/" && !strings.HasSuffix(name, "_test.go"):
			for _, m := range definedCode.FindAllStringSubmatch(text, -1) {
				defined[m[1]] = true
			}
		case dir == "../../docs/" && name != "errors.md":
			for _, code := range anyCode.FindAllString(codeBlock.ReplaceAllString(text, ""), -1) {
				t.Errorf("%s has the error code %s; link to errors.md instead", name, code)
			}
		}
	}, ".go", ".md")
	for code := range listed {
		if !defined[code] {
			t.Errorf("errors.md lists %s, which internal/api does not define", code)
		}
	}
	for code := range defined {
		if own := strings.HasPrefix(code, "2"); own && !listed[code] {
			t.Errorf("errors.md lacks %s", code)
		}
	}
}
