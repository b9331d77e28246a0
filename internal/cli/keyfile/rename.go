package keyfile

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"unicode"

	"github.com/cleatkv/cleat/internal/kv"
)

// KeyPolicy says what happens to keys that NATS clients reject. The zero value refuses the file. KeyPolicy implements
// pflag.Value.
type KeyPolicy string

// The policies.
const (
	Skip   KeyPolicy = "skip"
	Rename KeyPolicy = "rename"
)

func (p *KeyPolicy) String() string { return string(*p) }
func (p *KeyPolicy) Type() string   { return "rename|skip" }

// Set accepts the name of a policy.
func (p *KeyPolicy) Set(name string) error {
	*p = KeyPolicy(name)
	if *p != Skip && *p != Rename {
		return errors.New("use rename or skip")
	}
	return nil
}

// Renaming records a key that is stored under a different name than it has in the file.
type Renaming struct{ From, To string }

// storedKey returns the key under which an entry is stored. ok is false if it is not stored.
func (f *File) storedKey(e entry) (key string, ok bool) {
	if key = e.key; f.o.SlashesToDots && strings.Contains(key, "/") && !e.nonstandard {
		key = joinTokens(strings.ReplaceAll(key, "/", "."))
	}
	switch {
	case e.nonstandard || kv.ValidKey(key):
		return Join(f.o.Prefix, key), true
	case f.o.InvalidKeys == Rename:
		return Join(f.o.Prefix, rename(key)), true
	case f.o.InvalidKeys == Skip:
		f.Skipped = append(f.Skipped, e.key)
	default:
		f.ambiguous(e.line, "a key has letters, digits, - / _ = and single dots between them: pass --invalid-keys rename or --invalid-keys skip",
			"invalid key %q (renamed, it would be %s)", e.key, rename(key))
	}
	return "", false
}

// rename makes a key valid. Brackets become dots, other invalid ASCII characters become "_", a character outside ASCII
// becomes "_u" and its code point, and empty tokens are dropped.
func rename(key string) string {
	var b strings.Builder
	for _, r := range key {
		switch {
		case r == '.' || r == '[' || r == ']':
			b.WriteByte('.')
		case kv.ValidKey(string(r)):
			b.WriteRune(r)
		case r > unicode.MaxASCII:
			fmt.Fprintf(&b, "_u%04x", r)
		default:
			b.WriteByte('_')
		}
	}
	return cmp.Or(joinTokens(b.String()), "_")
}

// joinTokens removes the empty tokens of a key.
func joinTokens(key string) string {
	return strings.Join(strings.FieldsFunc(key, func(r rune) bool { return r == '.' }), ".")
}
