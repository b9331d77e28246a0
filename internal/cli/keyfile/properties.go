package keyfile

import (
	"regexp"
	"strings"

	"github.com/magiconair/properties"
)

var (
	// droppedBackslash matches an escape from which Java silently drops the backslash, as in C:\data.
	droppedBackslash = regexp.MustCompile(`^\\[A-Za-eg-mo-qsv-z0-9]$`)
	quoted           = regexp.MustCompile(`^("[^"]*"|'[^']*')$`)
	listElement      = regexp.MustCompile(`^(.*?)\[\d+\]`)
	parserLine       = regexp.MustCompile(`^properties: Line \d+: `)
)

// readProperties reads a Java .properties file. It passes one logical line at a time to the parser, because the parser
// reports neither line numbers nor duplicate keys.
func (f *File) readProperties(text string) error {
	lines := strings.Split(text, "\n")
	isSpring := strings.Contains(text, "spring.config.activate.") // Elsewhere, "#---" is only a comment.
	for i := 0; i < len(lines); i++ {
		line, part := i+1, strings.TrimLeft(lines[i], " \t\f")
		if separator := strings.TrimRight(lines[i], " \t"); (separator == "#---" || separator == "!---") && isSpring {
			f.startDocument(line+1, "")
		}
		if part == "" || part[0] == '#' || part[0] == '!' {
			continue
		}
		var statement strings.Builder
		for (len(part)-len(strings.TrimRight(part, `\`)))%2 == 1 { // An odd number of backslashes continues the line.
			statement.WriteString(part[:len(part)-1])
			part = ""
			if i+1 < len(lines) {
				i++
				part = strings.TrimLeft(lines[i], " \t\f")
			}
		}
		if err := f.readProperty(line, statement.String()+part); err != nil {
			return err
		}
	}
	return nil
}

func (f *File) readProperty(line int, statement string) error {
	statement, err := JoinSurrogates(statement)
	if err != nil {
		return errorAt(line, "%w", err)
	}
	for _, sequence := range backslashEscape.FindAllString(statement, -1) {
		if droppedBackslash.MatchString(sequence) {
			f.ambiguous(line, `write a backslash as \\, or drop it as Java does: --lenient`, "unknown escape %s", sequence)
			break
		}
	}
	if strings.IndexAny(statement, "=:") == 0 {
		f.refuse(line, "the line has no key")
		return nil
	}
	loader := properties.Loader{Encoding: properties.UTF8, DisableExpansion: true}
	p, err := loader.LoadBytes([]byte(statement))
	if err != nil {
		return errorAt(line, "%s", parserLine.ReplaceAllString(err.Error(), ""))
	}
	for key, value := range p.Map() { // order: there is one entry
		if quoted.MatchString(value) {
			f.note(line, "the quotes around the value of %s are part of the value, as in Java", key)
		}
		f.list = ""
		if m := listElement.FindStringSubmatch(key); m != nil {
			f.list = m[1]
		}
		f.add(line, key, []byte(value))
	}
	return nil
}
