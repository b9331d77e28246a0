package archive

import (
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

// Pattern selects entries as a line of .gitignore does, except that it cannot be negated, and is never a comment.
type Pattern struct {
	elements []string // from the root; ** stands for any number of them
	dirsOnly bool

	// Malformed is the syntax error of an invalid pattern that version 0.9 accepted. Such a pattern matches as it did then.
	Malformed error
}

// ParsePattern reads a pattern. One without a slash, except at its end, matches at any depth.
func ParsePattern(text string) (Pattern, error) {
	p, malformed := parsePattern(trimLine(text), translate)
	if malformed == nil {
		return p, nil
	}
	p, err := parsePattern(text, translateReleased)
	if err != nil {
		return Pattern{}, malformed
	}
	p.Malformed = malformed
	return p, nil
}

func parsePattern(line string, toGlob func(element string) (string, error)) (Pattern, error) {
	rest, dirsOnly := strings.CutSuffix(line, "/")
	if !strings.Contains(rest, "/") {
		rest = "**/" + rest
	}
	p := Pattern{dirsOnly: dirsOnly}
	for element := range strings.SplitSeq(strings.TrimPrefix(strings.TrimPrefix(rest, "./"), "/"), "/") {
		glob, err := toGlob(element)
		if err != nil {
			return Pattern{}, err
		}
		if _, err := path.Match(glob, ""); err != nil || glob == "" || glob == "." || glob == ".." || strings.HasPrefix(line, "!") {
			return Pattern{}, errors.New("use a name or a path inside the directory, such as .env, '*.key' or tls/private")
		}
		p.elements = append(p.elements, glob)
	}
	return p, nil
}

// trimLine removes a line ending, and the trailing spaces that no backslash quotes.
func trimLine(text string) string {
	text = strings.TrimRight(text, "\r\n")
	line := strings.TrimRight(text, " ")
	if backslashes := len(line) - len(strings.TrimRight(line, `\`)); backslashes%2 == 1 && line != text {
		return line + " "
	}
	return line
}

// translate rewrites one element of a pattern for path.Match, whose bracket expressions differ from git's.
func translate(element string) (glob string, err error) {
	if strings.Contains(element, "\n") {
		return "", errors.New("a pattern is one line: repeat the flag for each")
	}
	if len(element) > 1 && strings.Trim(element, "*") == "" {
		return "**", nil
	}
	for element != "" && err == nil {
		part, rest := cutCharacter(element)
		if part == "[" {
			part, rest, err = cutBracket(rest)
		}
		glob, element = glob+part, rest
	}
	return glob, err
}

// translateReleased is the translation of version 0.9.
func translateReleased(element string) (string, error) {
	return strings.ReplaceAll(element, "[!", "[^"), nil
}

// cutCharacter splits off the first character, with the backslash that may quote it.
func cutCharacter(text string) (character, rest string) {
	rest = strings.TrimPrefix(text, `\`)
	_, size := utf8.DecodeRuneInString(rest)
	return text[:len(text)-len(rest)+size], rest[size:]
}

var (
	className = regexp.MustCompile(`^\[:([^]]*):]`)

	// classes are the POSIX character classes, as ranges for path.Match.
	classes = map[string]string{
		"alnum": "0-9A-Za-z", "alpha": "A-Za-z", "blank": " \t", "cntrl": "\x00-\x1f\x7f", "digit": "0-9", "graph": "!-~",
		"lower": "a-z", "print": " -~", "punct": "!-/:-@[-`{-~", "space": " \t\n\r", "upper": "A-Z", "xdigit": "0-9A-Fa-f",
	}
)

// cutBracket translates the bracket expression whose [ precedes text. It quotes every member, because git takes a
// leading ] and a - outside a range literally.
func cutBracket(text string) (glob, rest string, _ error) {
	member := func() (character string) {
		character, text = cutCharacter(text)
		return `\` + strings.TrimPrefix(character, `\`)
	}
	opening := "["
	if strings.HasPrefix(text, "!") || strings.HasPrefix(text, "^") {
		opening, text = "[^", text[1:]
	}
	for text != "" {
		switch class := className.FindStringSubmatch(text); {
		case text[0] == ']' && glob != "":
			return opening + glob + "]", text[1:], nil
		case class != nil && classes[class[1]] == "":
			return "", "", fmt.Errorf("unknown character class %s: use one such as [:digit:] or [:alpha:]", class[0])
		case class != nil:
			glob, text = glob+classes[class[1]], text[len(class[0]):]
		default:
			low := member()
			glob += low
			if len(text) > 1 && text[0] == '-' && text[1] != ']' {
				text = text[1:]
				glob += "-" + max(low, member()) // In git, a reversed range matches its first character.
			}
		}
	}
	return "", "", errors.New(`a [ is not closed within its name: write \[ for the character itself`)
}

// Unmatched returns the files for which no pattern matches, neither the file itself nor a directory above it.
func Unmatched(files []string, patterns []Pattern) []string {
	return slices.DeleteFunc(slices.Clone(files), func(file string) bool {
		for name := file; name != "."; name = path.Dir(name) {
			if slices.ContainsFunc(patterns, func(p Pattern) bool { return p.matches(name, name != file) }) {
				return true
			}
		}
		return false
	})
}

func (p Pattern) matches(name string, dir bool) bool {
	return (dir || !p.dirsOnly) && matchElements(p.elements, strings.Split(name, "/"))
}

func matchElements(pattern, name []string) bool {
	switch {
	case len(pattern) == 0 || len(name) == 0:
		return len(pattern) == len(name)
	case pattern[0] == "**":
		return len(pattern) == 1 || matchElements(pattern[1:], name) || matchElements(pattern, name[1:])
	}
	matched, _ := path.Match(pattern[0], name[0]) // ParsePattern has validated it.
	return matched && matchElements(pattern[1:], name[1:])
}
