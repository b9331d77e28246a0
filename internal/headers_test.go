package internal_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	splitter  = regexp.MustCompile(`^(bytes|strings)\.(Lines|Cut|Split\w*|Fields\w*|(Last)?Index\w*)$`)
	blockName = regexp.MustCompile(`(?i)(header|hdr|block)(\[.*\])?\)?$`)
	lineEnd   = regexp.MustCompile(`\\[rn]|header\.End`)
)

// splitsHeader reports whether a call cuts something that is named like a header block at its line ends.
func splitsHeader(call *ast.CallExpr) bool {
	name := types.ExprString(call.Fun)
	if !splitter.MatchString(name) || !blockName.MatchString(types.ExprString(call.Args[0])) {
		return false
	}
	atLines := strings.HasSuffix(name, ".Lines")
	for n := range ast.Preorder(call.Args[len(call.Args)-1]) {
		if e, ok := n.(ast.Expr); ok && lineEnd.MatchString(types.ExprString(e)) {
			atLines = true
		}
	}
	return atLines
}

// Two parsers of a header block come to disagree, and admission then checks another message than the one that is applied.
func TestOnlyHeaderSplitsHeaderBlocks(t *testing.T) {
	for code, want := range map[string]bool{
		`bytes.Lines(m.Header)`:                       true,
		`strings.Split(string(header), "\r\n")`:       true,
		`bytes.Cut(block[1:], []byte{'\n'})`:          true,
		`bytes.IndexByte(hdr, '\n')`:                  true,
		`bytes.Lines(text)`:                           false,
		`bytes.Cut(header.Get(b, name), []byte{' '})`: false,
	} {
		if e, err := parser.ParseExpr(code); err != nil || splitsHeader(e.(*ast.CallExpr)) != want {
			t.Errorf("%s: want %v, error %v", code, want, err)
		}
	}
	set := token.NewFileSet()
	check := func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") || filepath.Dir(path) == "header" {
			return err
		}
		f, err := parser.ParseFile(set, path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for n := range ast.Preorder(f) {
			if call, ok := n.(*ast.CallExpr); ok && splitsHeader(call) {
				t.Errorf("%s: %s splits a header block: use package header", set.Position(n.Pos()), types.ExprString(call))
			}
		}
		return nil
	}
	for _, root := range []string{".", "../cmd", "../embedded"} {
		if err := filepath.WalkDir(root, check); err != nil {
			t.Fatal(err)
		}
	}
}
