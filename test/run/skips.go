package main

import (
	_ "embed"
	"regexp"
	"strings"
)

//go:embed skips.txt
var acceptedSkips string

// maySkip reports whether skips.txt accepts a skipped test with that output.
func maySkip(t test, output string) bool {
	for line := range strings.Lines(acceptedSkips) {
		columns := strings.Split(line, " | ")
		if strings.HasPrefix(line, "#") || len(columns) != 3 {
			continue
		}
		name := regexp.MustCompile("/" + strings.TrimSpace(columns[0]) + "$")
		if name.MatchString(t.pkg+"/"+t.name) && strings.Contains(output, strings.TrimSpace(columns[1])) {
			return true
		}
	}
	return false
}
