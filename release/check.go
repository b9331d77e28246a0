package main

import (
	"fmt"

	"golang.org/x/tools/go/packages"
)

// typeCheck checks the program and its dependencies for every platform. That takes seconds, whereas compiling takes
// minutes for each, and finds only errors of assembly and linking in addition.
func typeCheck(source string) error {
	for _, p := range platforms {
		fmt.Println("type-check", p)
		config := &packages.Config{Dir: source, Mode: packages.LoadAllSyntax, Env: p.environment(), BuildFlags: []string{"-pgo=off"}}
		loaded, err := packages.Load(config, "./cmd/cleat")
		if err != nil {
			return fmt.Errorf("load the packages for %s: %w", p, err)
		}
		if packages.PrintErrors(loaded) > 0 {
			return fmt.Errorf("the source does not compile for %s", p)
		}
	}
	return nil
}
