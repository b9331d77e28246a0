package keyfile

import (
	"regexp"
	"strings"

	"github.com/joho/godotenv"
)

var (
	envKey          = regexp.MustCompile(`^[ \t]*(?:export[ \t]+)?([^\s=]+)[ \t]*=`)
	envDoubleQuoted = regexp.MustCompile(`(?s)^"(?:[^"\\]|\\.)*"`)
	envSingleQuoted = regexp.MustCompile(`^'[^']*'`)
	envComment      = regexp.MustCompile(`[ \t]#.*`)
	envEscape       = regexp.MustCompile(`(?s)\\.`)
	envReference    = regexp.MustCompile(`\$\{\w+`)
)

// The godotenv parser always expands variables, and it drops unknown backslashes and a final escaped quote. These
// placeholders replace the affected characters during parsing. They start with NUL, which Decode rejects, so they
// cannot occur in the input.
const (
	maskDollar    = "\x00d"
	maskBackslash = "\x00b"
	maskQuote     = "\x00q"
)

var unmask = strings.NewReplacer(maskDollar, "$", maskBackslash, `\`, maskQuote, `"`)

// readEnv reads a .env file. It passes one statement at a time to the parser, because the parser reports neither line
// numbers nor duplicate keys.
func (f *File) readEnv(text string) error {
	lines := lineCounter{text: text}
	for rest := text; rest != ""; {
		line := lines.at(len(text) - len(rest))
		current, after, _ := strings.Cut(rest, "\n")
		if trimmed := strings.TrimSpace(current); trimmed == "" || trimmed[0] == '#' {
			rest = after
			continue
		}
		m := envKey.FindStringSubmatch(current)
		if m == nil {
			if name := strings.TrimPrefix(strings.TrimSpace(current), "export "); envName.MatchString(name) {
				f.ambiguous(line, "write KEY=VALUE, or skip such lines: --lenient", "%s has no value", name)
			} else {
				f.refuse(line, "expected KEY=VALUE")
			}
			rest = after
			continue
		}
		key := m[1]
		raw, after, problem := cutEnvValue(rest[len(m[0]):])
		rest = after
		if problem != "" {
			f.refuse(line, "the value of %s %s", key, problem)
			continue
		}
		parsed, err := godotenv.Unmarshal("KEY=" + maskEnvValue(raw) + "\n")
		if err != nil {
			return errorAt(line, "the value of %s is malformed: %w", key, err)
		}
		if envReference.MatchString(raw) && raw[0] != '\'' {
			f.note(line, "the variable in the value of %s is not expanded", key)
		}
		f.add(line, key, []byte(unmask.Replace(parsed["KEY"])))
	}
	return nil
}

// cutEnvValue splits the text after "=" into the value as written, without its comment, and the following lines.
func cutEnvValue(text string) (raw, rest, problem string) {
	start := strings.TrimLeft(text, " \t")
	switch {
	case strings.HasPrefix(start, `"`):
		raw = envDoubleQuoted.FindString(start)
	case strings.HasPrefix(start, `'`):
		raw = envSingleQuoted.FindString(start)
	default:
		raw, rest, _ = strings.Cut(text, "\n")
		raw = strings.Trim(envComment.ReplaceAllString(raw, ""), " \t")
		if TypographicQuotes(raw) {
			problem = `is in typographic quotes: use " or '`
		}
		return raw, rest, problem
	}
	if raw == "" {
		return "", "", "has no closing quote"
	}
	tail, rest, _ := strings.Cut(start[len(raw):], "\n")
	if tail = strings.TrimSpace(tail); tail != "" && tail[0] != '#' {
		return "", rest, "has text after its closing quote"
	}
	return raw, rest, ""
}

var typographicQuotes = regexp.MustCompile(`^[“„‘].*[”“’]$`)

// TypographicQuotes reports whether a value is enclosed in curly quotes, such as a word processor inserts.
func TypographicQuotes(value string) bool { return typographicQuotes.MatchString(value) }

func maskEnvValue(raw string) string {
	if !strings.HasPrefix(raw, `"`) {
		return strings.NewReplacer("$", maskDollar, `\`, maskBackslash).Replace(raw)
	}
	raw = envEscape.ReplaceAllStringFunc(raw, func(sequence string) string {
		switch c := sequence[1:]; c {
		case "n", "r":
			return sequence
		case "t":
			return "\t"
		case `"`:
			return maskQuote
		case `\`:
			return maskBackslash
		case "$", "`":
			return c
		default: // As in a shell, the backslash is literal.
			return maskBackslash + c
		}
	})
	return strings.ReplaceAll(raw, "$", maskDollar)
}
