package main

import (
	"go/parser"
	"go/token"
	"testing"
)

func TestSideEffects(t *testing.T) {
	for header, refused := range map[string]bool{
		"ok":                           false,
		"x := f(); x > 0":              false,
		"err = f(); err != nil":        false,
		"s.x, err = f(); err != nil":   false,
		"x = f(); err != nil":          true,
		"s.x = f(); s.x > 0":           true,
		"m[k] = 1; k > 0":              true,
		"n++; n > 0":                   true,
		"n += 2; n > 0":                true,
		"f(); ok":                      true,
		"ok {} else if f(); otherwise": true,
	} {
		file, err := parser.ParseFile(token.NewFileSet(), "", "package p; func _() { if "+header+" {} }", 0)
		if err != nil {
			t.Fatal(err)
		}
		if got := len(sideEffects(file)) > 0; got != refused {
			t.Errorf("if %s: refused is %t", header, got)
		}
	}
}
