package kvclient

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/kv"
)

// Step is one line of a transaction.
type Step struct {
	line     int
	op       string
	key      string
	value    []byte
	revision *uint64 // the revision that the key must have, or nil for any
	ttl      string  // the Nats-TTL header, or ""
}

// absent reports whether the key must be new or deleted.
func (s *Step) absent() bool { return s.op == "create" || s.op == "check" && s.revision == nil }

// ParseTransaction parses the text of a transaction, one change per line.
func ParseTransaction(data []byte) ([]Step, error) {
	text, err := keyfile.Decode(data)
	if err != nil {
		return nil, cli.Usagef("%w", err)
	}
	var steps []Step
	changed := make(map[string]int) // the first line that changes each key
	for i, line := range strings.Split(text, "\n") {
		n := i + 1
		if line = strings.TrimSuffix(line, "\r"); strings.Contains(line, "\r") {
			return nil, cli.Usagef(`line %d contains a carriage return: end lines with LF or CRLF, and write "\r" in a quoted value`, n)
		}
		if line = strings.Trim(line, blanks); line == "" || line[0] == '#' {
			continue
		}
		s, err := parseStep(line)
		if err != nil {
			return nil, cli.Usagef("line %d: %v", n, err)
		}
		s.line = n
		if first, again := changed[s.key]; !again && s.op != "check" {
			changed[s.key] = n
		} else if again && (s.revision != nil || s.absent()) {
			return nil, cli.Usagef("line %d: line %d already changes key %s, so only put, del and purge without a revision can follow", n, first, s.key)
		}
		steps = append(steps, s)
	}
	if len(steps) == 0 {
		return nil, cli.Usagef("the transaction is empty: write one change per line, such as put KEY VALUE")
	}
	return steps, nil
}

// blanks separate the columns of a line. Text pasted from a web page may contain no-break spaces.
const blanks = " \t\u00a0"

// cutWord splits text into its first word and the rest, without the blanks between them.
func cutWord(text string) (word, rest string) {
	if i := strings.IndexAny(text, blanks); i >= 0 {
		return text[:i], strings.TrimLeft(text[i:], blanks)
	}
	return text, ""
}

func parseStep(text string) (s Step, err error) {
	var rest string
	s.op, rest = cutWord(text)
	switch s.op {
	case "put", "create", "update", "del", "delete", "purge", "check":
	default:
		return s, fmt.Errorf("unknown operation %q: use put, create, update, del, purge or check", s.op)
	}
	s.key, rest = cutWord(rest)
	if !kv.ValidKey(s.key) {
		return s, fmt.Errorf("invalid key %q: %s", s.key, kv.KeyAdvice)
	}
	if s.op == "check" && rest == "absent" {
		return s, nil
	}
	valueless := s.op != "put" && s.op != "create" && s.op != "update"
	if s.op == "update" || s.op == "check" || valueless && s.op != "purge" && rest != "" {
		var word string
		word, rest = cutWord(rest)
		revision, err := strconv.ParseUint(word, 10, 64)
		if err != nil && s.op == "check" {
			return s, fmt.Errorf("invalid revision %q: write check KEY REVISION", word)
		} else if err != nil && valueless {
			return s, fmt.Errorf("invalid revision %q: write del KEY REVISION", word)
		} else if err != nil {
			return s, fmt.Errorf("invalid revision %q: write update KEY REVISION VALUE", word)
		}
		s.revision = &revision
	}
	switch {
	case valueless && rest != "":
		return s, fmt.Errorf("unexpected text %q", rest)
	case valueless:
		return s, nil
	case rest == "" && strings.Contains(s.key, "="):
		return s, fmt.Errorf(`key %s has no value: separate the key and the value with a space, or write "" for an empty value`, s.key)
	}
	s.value, err = parseValue(rest)
	return s, err
}

var (
	trailingComment = regexp.MustCompile(`[ \t]#([ \t]|$)`)
	singleQuoted    = regexp.MustCompile(`^'.*'$`)
)

// parseValue reads the rest of a line as a value. It rejects unquoted text that looks like a mistake, such as a leading
// "=" or a trailing comment.
func parseValue(text string) ([]byte, error) {
	const quoteIt = "; to store this text, put it in double quotes"
	switch first, _ := cutWord(text); {
	case strings.HasPrefix(text, `"`):
		joined, err := keyfile.JoinSurrogates(text)
		if err != nil {
			return nil, err
		}
		var value string
		if err := json.Unmarshal([]byte(joined), &value); err != nil {
			return nil, fmt.Errorf("the value starts with a quote but is not a JSON string: %w", err)
		}
		return []byte(value), nil
	case singleQuoted.MatchString(text), keyfile.TypographicQuotes(text):
		return nil, errors.New(`only straight double quotes (") can quote a value` + quoteIt)
	case first == "=" && text != first:
		return nil, errors.New("the key and the value are separated by a space, not by =" + quoteIt)
	case trailingComment.MatchString(" "+text) && !json.Valid([]byte(text)):
		return nil, errors.New("a comment must be on its own line" + quoteIt)
	}
	return []byte(text), nil
}
