// Command ifheader is part of "make lint". It reports the if statements that change state in their header, because
//
//	if f.key = outer.Key(); err != nil {
//
// reads as the error check of that call. A header may only declare variables, or assign a variable that the
// condition tests, as in "if s.file, err = open(); err != nil". The arguments are Go files.
package main

import (
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"slices"
)

func main() {
	flag.Parse()
	status := 0
	files := token.NewFileSet()
	for _, path := range flag.Args() {
		file, err := parser.ParseFile(files, path, nil, parser.SkipObjectResolution)
		if err != nil {
			fmt.Fprintln(os.Stderr, "ifheader:", err)
			os.Exit(2)
		}
		for _, s := range sideEffects(file) {
			fmt.Printf("%s: move this statement out of the if header\n", files.Position(s.Pos()))
			status = 1
		}
	}
	os.Exit(status)
}

// sideEffects returns the statements that do not belong in an if header.
func sideEffects(file *ast.File) (found []ast.Stmt) {
	for n := range ast.Preorder(file) {
		if s, ok := n.(*ast.IfStmt); ok && s.Init != nil && !servesCondition(s) {
			found = append(found, s.Init)
		}
	}
	return found
}

func servesCondition(s *ast.IfStmt) bool {
	assignment, ok := s.Init.(*ast.AssignStmt)
	if !ok || assignment.Tok != token.ASSIGN {
		return ok && assignment.Tok == token.DEFINE
	}
	var names []string
	for _, target := range assignment.Lhs {
		if variable, ok := target.(*ast.Ident); ok {
			names = append(names, variable.Name)
		}
	}
	for n := range ast.Preorder(s.Cond) {
		if id, ok := n.(*ast.Ident); ok && slices.Contains(names, id.Name) {
			return true
		}
	}
	return false
}
