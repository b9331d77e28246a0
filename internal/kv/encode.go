package kv

import (
	"fmt"
	"net/url"
	"strings"
)

// This file turns any text into keys. The Python and JavaScript packages use the same encoding, so it can never change;
// clients/testdata/key-vectors.json has the examples that all three are tested with.

// KeyAdvice explains an invalid key.
const KeyAdvice = "use letters, digits, - / _ = and single dots between them; cleat kv key encodes any other text"

// EncodeKey returns a key with one token for each part. It keeps letters, digits and -_/, and writes any other byte as =XX.
func EncodeKey(parts []string) string {
	var key []byte
	for i, part := range parts {
		if i > 0 {
			key = append(key, '.')
		}
		key = appendToken(key, part)
	}
	return string(key)
}

func appendToken(key []byte, part string) []byte {
	const hex = "0123456789ABCDEF"
	switch part {
	case "":
		return append(key, '=')
	case "_cleat": // Locks reserve this token.
		return append(key, "=5Fcleat"...)
	}
	for _, c := range []byte(part) {
		if strings.IndexByte(letters+"-_/", c) >= 0 {
			key = append(key, c)
		} else {
			key = append(key, '=', hex[c>>4], hex[c&15])
		}
	}
	return key
}

// DecodeKey is the inverse of EncodeKey. It refuses any other spelling, so that no two keys have the same parts.
func DecodeKey(key string) ([]string, error) {
	parts := strings.Split(key, ".")
	for i, token := range parts {
		parts[i], _ = url.PathUnescape(strings.ReplaceAll(token, "=", "%")) // An error yields "", which is right for "=" alone.
		if string(appendToken(nil, parts[i])) != token {
			return nil, fmt.Errorf("key %q is not encoded: no text encodes as its token %q", key, token)
		}
	}
	return parts, nil
}
