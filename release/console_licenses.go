package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/google/licensecheck"
)

// consoleLicenses is written by the console's build, and has a section for each npm package in the bundle.
const consoleLicenses = "internal/monitor/console/dist/licenses.md"

var packageHeading = regexp.MustCompile(`(?m)^## (\S+) - (\S+)(?: \((.+)\))?$`)

// addConsoleLicenses adds the console's packages to the list and the texts of LICENSES.txt.
func (r *release) addConsoleLicenses(list, texts io.Writer) error {
	data, err := os.ReadFile(filepath.Join(r.source, consoleLicenses))
	if err != nil {
		return err
	}
	headings, bodies := packageHeading.FindAllStringSubmatch(string(data), -1), packageHeading.Split(string(data), -1)[1:]
	if len(headings) == 0 {
		return fmt.Errorf("%s lists no package; run make console", consoleLicenses)
	}
	for i, h := range headings {
		name, text := "npm "+h[1]+" "+h[2], []byte(strings.TrimSpace(bodies[i]))
		if len(licensecheck.Scan(text).Match) == 0 {
			return fmt.Errorf("%s: no known license in %s", name, consoleLicenses)
		}
		addLicense(list, texts, name, h[3], text)
	}
	return nil
}

func addLicense(list, texts io.Writer, name, kinds string, text []byte) {
	fmt.Fprintf(list, "%-90s %s\n", name, kinds)
	fmt.Fprintf(texts, "\n%s\n%s\n\n%s\n", strings.Repeat("=", 100), name, text)
}
