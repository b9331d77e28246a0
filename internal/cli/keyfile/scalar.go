package keyfile

import (
	"math/big"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
)

var (
	decimalInteger = regexp.MustCompile(`^-?(0|[1-9]\d*)$`)
	jsonNumber     = regexp.MustCompile(`^-?(0|[1-9]\d*)(\.\d+)?([eE][-+]?\d+)?$`)
	decimalFloat   = regexp.MustCompile(`^[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?$`)
	leadingZero    = regexp.MustCompile(`^[-+]?0\d`)
	nonFinite      = regexp.MustCompile(`^(?i)([-+]?)\.?(inf|nan)$`)
	dateOrTime     = regexp.MustCompile(`^(\d{4}-|\d\d:)[\d:.TtZz +-]+$`)

	// parserDependent matches unquoted text that some YAML parsers read as a boolean, a number or a time.
	parserDependent = regexp.MustCompile(`^(?i:y|n|yes|no|on|off|[-+]?0[xob][\da-f_]+|` +
		`[-+]?(\d[\d_]*(:[0-5]?\d)*(\.[\d_]*)?|\.[\d_]+)(e[-+]?\d+)?|\d{4}-\d\d?-\d\d?([t ][\d:.z +-]*[\dz])?)$`)
)

// hasPlaceholder reports whether text may have a reference such as ${NAME}, $NAME or {{name}}. Many services substitute
// those before they parse the file, so the quotes decide the type of the result.
func hasPlaceholder(text string) bool {
	return strings.Contains(text, "$") || strings.Contains(text, "{{") || strings.Contains(text, "%{")
}

// infer returns the type of a value without a shape. Text such as 007, 1e5 or a 30-digit id stays a string.
func infer(text string) kind {
	if _, err := strconv.ParseInt(text, 10, 64); err == nil && decimalInteger.MatchString(text) {
		return kindInteger
	}
	switch _, err := strconv.ParseFloat(text, 64); {
	case err == nil && strings.Contains(text, ".") && jsonNumber.MatchString(text):
		return kindFloat
	case text == "true" || text == "false":
		return kindBoolean
	case !utf8.ValidString(text):
		return kindBinary
	}
	return kindString
}

// withoutFinalNewline removes the line ending that an editor or echo adds to a number or a boolean. In other types it may
// be a part of the value.
func withoutFinalNewline(k kind, text string) string {
	line, ended := strings.CutSuffix(text, "\n")
	line = strings.TrimSuffix(line, "\r")
	typed := k == kindInteger || k == kindFloat || k == kindNumber || k == kindBoolean || k == kindPlain && parserDependent.MatchString(line)
	if ended && typed {
		return line
	}
	return text
}

// scalar returns a value as a format spells it, or nil if it is not of type k. Writers emit the text of every kind but
// strings and binary data as it is, so this function is what keeps a value from injecting syntax.
func scalar(k kind, text string, format Format) *node {
	ok := false
	switch k {
	case kindBinary:
		ok = true
	case kindString:
		ok = utf8.ValidString(text)
	case kindPlain:
		if ok = format == YAML && (parserDependent.MatchString(text) || yamlKind(text) == kindBoolean); !ok {
			return scalar(kindString, text, format)
		}
	case kindBlank:
		ok, k = text == "", kindNull
		if format != YAML {
			text = "null"
		}
	case kindBoolean:
		ok, text = yamlKind(text) == kindBoolean, strings.ToLower(text)
	case kindTime:
		inYAML, inTOML := yamlKind(text) == kindTime, dateOrTime.MatchString(text) && isTOML("v = "+text)
		ok = inYAML || inTOML
		if format == JSON || format == YAML && !inYAML || format == TOML && !inTOML {
			k = kindString
		}
	case kindInteger:
		text, ok = spellInteger(text, format)
	case kindFloat, kindNumber:
		if k == kindFloat && decimalInteger.MatchString(text) {
			text += ".0"
		}
		text, ok = spellFloat(text, format)
	}
	if !ok {
		return nil
	}
	return &node{Kind: k, text: text}
}

// yamlKind returns the type of unquoted YAML text, or "" for a string.
func yamlKind(text string) kind {
	return yamlKinds[(&yaml.Node{Kind: yaml.ScalarNode, Value: text}).ShortTag()]
}

func spellInteger(text string, format Format) (string, bool) {
	if format == YAML && yamlKind(text) == kindInteger {
		return text, true
	}
	i, ok := new(big.Int).SetString(text, 0)
	switch {
	case !ok || leadingZero.MatchString(text): // 0755 may be octal or decimal.
		return "", false
	case format == TOML && isTOML("v = "+text):
		return text, true
	}
	return i.String(), format != TOML || i.IsInt64()
}

func spellFloat(text string, format Format) (string, bool) {
	if m := nonFinite.FindStringSubmatch(strings.ToLower(text)); m != nil {
		switch sign, word := m[1], m[2]; {
		case format != YAML:
			return sign + word, format == TOML
		case word == "nan":
			return ".nan", true
		default:
			return sign + ".inf", true
		}
	}
	digits := strings.ReplaceAll(text, "_", "")
	switch {
	case !decimalFloat.MatchString(digits):
		return "", false
	case format != TOML && jsonNumber.MatchString(text), format == YAML && yamlKind(text) == kindFloat,
		format == TOML && isTOML("v = "+text):
		return text, true
	}
	f, err := strconv.ParseFloat(digits, 64)
	if text = strconv.FormatFloat(f, 'g', -1, 64); decimalInteger.MatchString(text) {
		text += ".0"
	}
	return text, err == nil && !decimalInteger.MatchString(digits) // Such an integer overflows, and would be rounded.
}
