package preflight

import (
	"maps"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// systemctl returns the output of a query, or "" on a host without systemd.
func systemctl(args ...string) string {
	out, _ := exec.Command("systemctl", args...).Output()
	return string(out)
}

// serviceCanRead reports whether cleat.service can read a file. It assumes so if the unit has other privileges than the
// packaged one.
func serviceCanRead(file string) bool {
	cmd := exec.Command("head", "-c1", file)
	runAsService(cmd)
	if cmd.Run() == nil {
		return true
	}
	privileges := systemctl("show", "--property=User,Group,SupplementaryGroups,AmbientCapabilities", "--value", "cleat")
	return slices.ContainsFunc(strings.Fields(privileges), func(name string) bool { return name != "cleat" })
}

// unitEnvironment returns the variables that systemd gives a unit. locate maps each environment file to the one to read.
func unitEnvironment(unit string, locate func(string) string) map[string]string {
	env := parseAssignments(systemctl("show-environment"))
	maps.Copy(env, parseAssignments(systemctl("show", "--property=Environment", "--value", unit)))
	for line := range strings.Lines(systemctl("show", "--property=EnvironmentFiles", "--value", unit)) {
		file, _, _ := strings.Cut(strings.TrimSpace(line), " (ignore_errors=")
		maps.Copy(env, readEnvironment(locate(file)))
	}
	return env
}

// EnterServerUnit gives this process the variables and working directory of cleat.service, to which a configuration may
// refer.
func EnterServerUnit() error {
	for name, value := range unitEnvironment("cleat", func(file string) string { return file }) {
		if name == "PATH" { // It is for finding systemctl.
			continue
		}
		if err := os.Setenv(name, value); err != nil {
			return err
		}
	}
	return os.Chdir("/")
}

// shownAssignment matches the forms that systemctl prints: "NAME=VALUE", NAME=$'VALUE' and NAME=VALUE.
var shownAssignment = regexp.MustCompile(`"(\w+)=((?:\\.|[^"\\])*)"|(\w+)=(?:\$'((?:\\.|[^'\\])*)'|(\S*))`)

var shownEscape = regexp.MustCompile(`\\(?:[0-7]{3}|.)`)

func parseAssignments(text string) map[string]string {
	env := make(map[string]string)
	for _, m := range shownAssignment.FindAllStringSubmatch(text, -1) {
		env[m[1]+m[3]] = m[5] + shownEscape.ReplaceAllStringFunc(m[2]+m[4], func(escape string) string {
			if control, err := strconv.Unquote(`"` + escape + `"`); err == nil {
				return control
			}
			return escape[1:]
		})
	}
	return env
}

// A value in an environment file is any number of quoted parts, and then bare text in which quotes and # are literal.
// Dotenv libraries do not fit, because they expand variables and strip comments.
const quotedPart = `(?:'([^']*)'|"((?:\\.|[^"\\])*)")[ \t]*`

var (
	fileAssignment = regexp.MustCompile(`(?ms)^[ \t]*(?P<name>\w+)[ \t]*=[ \t]*(?P<quoted>(?:` + quotedPart + `)*)` +
		`(?P<bare>(?:\\.|[^\\\n])*?)[ \t\r]*$`)
	filePart     = regexp.MustCompile(`(?s)` + quotedPart)
	quotedEscape = regexp.MustCompile("\\\\(?:\n|([\"\\\\`$]))")
	bareEscape   = regexp.MustCompile(`\\(?:\n|(.))`)
)

// parseEnvironment reads the format of systemd's EnvironmentFile.
func parseEnvironment(text string) map[string]string {
	env := make(map[string]string)
	for _, m := range fileAssignment.FindAllStringSubmatch(text, -1) {
		group := func(name string) string { return m[fileAssignment.SubexpIndex(name)] }
		value := ""
		for _, part := range filePart.FindAllStringSubmatch(group("quoted"), -1) {
			value += part[1] + quotedEscape.ReplaceAllString(part[2], "$1")
		}
		env[group("name")] = value + bareEscape.ReplaceAllString(group("bare"), "$1")
	}
	return env
}

func readEnvironment(file string) map[string]string {
	text, _ := os.ReadFile(file) // systemd reports a missing file, unless that is optional.
	return parseEnvironment(string(text))
}
