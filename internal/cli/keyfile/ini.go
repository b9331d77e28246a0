package keyfile

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"gopkg.in/ini.v1"
)

var (
	iniStart   = regexp.MustCompile(`\A(\s*([;#].*|[\w.-]+[ \t]*=.*)\n)*\s*\[[^\[\]\n,{]+\][ \t]*([;#].*)?\n`)
	iniSection = regexp.MustCompile(`^\[([^\[\]]+)\]\s*([;#].*)?$`)
	iniQuoted  = regexp.MustCompile(`^(?:"([^"]*)"|'([^']*)')\s*(?:[;#].*)?$`)
	iniComment = regexp.MustCompile(`\s+[;#].*`)
	tomlValue  = regexp.MustCompile(`(?m)^\s*(\[\[|[^;#=\n]+=[ \t]*["'\[{])`)

	// The parser has quotes of its own, and drops the text after them. These replacers hide them; see maskDollar.
	maskINI   = strings.NewReplacer("`", "\x00t", `"""`, "\x00q")
	unmaskINI = strings.NewReplacer("\x00t", "`", "\x00q", `"""`)
)

// detectINI reads text that failed as every other format, with the error cause. INI comes last, because it accepts
// almost anything, and because a file that is also valid in another format has always been read as that.
func detectINI(raw string, o Options, cause error) (*File, error) {
	text := unixLines.Replace(raw)
	switch {
	case slices.Contains([]string{".ini", ".cnf"}, strings.ToLower(filepath.Ext(o.Name))):
	case !iniStart.MatchString(text) || isTOML(text):
		return nil, cause
	case FormatOfName(o.Name) != "" || tomlValue.MatchString(text): // It may be TOML with a mistake.
		return nil, fmt.Errorf("%w; if the file is INI, pass --format ini", cause)
	}
	return parse(text, INI, o)
}

// readINI reads an INI file, whose sections become key prefixes. It passes one line at a time to the parser, because
// the parser reports neither line numbers nor duplicate keys.
func (f *File) readINI(text string) {
	section, keyIndent := "", 0
	var last *entry // of this section
	for i, raw := range strings.Split(text, "\n") {
		line, statement, indent := i+1, strings.TrimSpace(raw), len(raw)-len(strings.TrimLeft(raw, " \t"))
		header := iniSection.FindStringSubmatch(statement)
		switch {
		case statement == "" || statement[0] == ';' || statement[0] == '#':
		case last != nil && indent > keyIndent:
			if len(last.value) > 0 && (header != nil || iniAssignment.MatchString(statement)) {
				f.ambiguous(line, "remove the indentation, or continue the value as Python does: --lenient",
					"the indented line may continue the INI value of %s", last.key)
			}
			last.value = append(last.value, "\n"+statement...)
		case header != nil:
			section, last = strings.TrimSpace(header[1]), nil
		default:
			last, keyIndent = nil, indent
			if f.readINIKey(line, section, statement) {
				last = &f.doc().entries[len(f.doc().entries)-1]
			}
		}
	}
}

var iniAssignment = regexp.MustCompile(`^[\w.-]+\s*=([^=]|$)`)

func (f *File) readINIKey(line int, section, statement string) (added bool) {
	options := ini.LoadOptions{IgnoreInlineComment: true, IgnoreContinuation: true, PreserveSurroundedQuote: true}
	if bare := iniComment.ReplaceAllString(statement, ""); bareTOMLName.MatchString(bare) {
		f.note(line, "%s has no value, so it is stored as true", Join(section, bare))
		statement, options.AllowBooleanKeys = bare, true
	}
	parsed, err := ini.LoadSources(options, []byte(maskINI.Replace(statement)))
	if err != nil || len(parsed.Section("").Keys()) != 1 {
		f.refuse(line, "invalid INI: expected [SECTION] or KEY = VALUE")
		return false
	}
	setting := parsed.Section("").Keys()[0]
	key, value := Join(section, unmaskINI.Replace(setting.Name())), unmaskINI.Replace(setting.Value())
	switch m := iniQuoted.FindStringSubmatch(value); {
	case m != nil:
		value = m[1] + m[2]
	case TypographicQuotes(value):
		f.refuse(line, `the value of %s is in typographic quotes: use " or '`, key)
	case strings.HasPrefix(value, "; "), strings.HasPrefix(value, "# "), iniComment.MatchString(value):
		value = strings.TrimSpace(iniComment.ReplaceAllString(" "+value, ""))
		f.note(line, "the value of %s ends before a comment; quote it to keep a ; or #", key)
	case strings.HasSuffix(value, `\`):
		f.note(line, "the backslash at the end of %s is part of its value", key)
	}
	f.add(line, key, []byte(value))
	return true
}
