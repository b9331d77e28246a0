package cleatkv

import "github.com/cleatkv/cleat/internal/kv"

// Key turns any strings into one valid key, with one token for each: Key("user", "a@b.c") is "user.a=40b=2Ec". A part can
// never add a token or a wildcard, so it may come from a user. Filters and grants see the encoded text.
//
// The Python and JavaScript packages, and "cleat kv key", return the same keys.
func Key(first string, rest ...string) string { return kv.EncodeKey(append([]string{first}, rest...)) }

// KeyParts returns the parts from which [Key] has made a key, and an error for any other key.
func KeyParts(key string) ([]string, error) {
	parts, err := kv.DecodeKey(key)
	return parts, failed("decode", err)
}
