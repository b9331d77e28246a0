package kvclient

import (
	"strconv"
	"strings"
	"testing"
)

// Each case gives the steps, or the start of the error.
func TestParseTransaction(t *testing.T) {
	for _, test := range []struct{ text, want string }{
		{"put a 1\n", `put a "1"`},
		{"\ufeffput a 1\r\n\r\ndel b\r\n", `put a "1"; del b ""`}, // As Windows editors save it.
		{"\xff\xfep\x00u\x00t\x00 \x00a\x00 \x001\x00", `put a "1"`},
		{"\tput\ta\t\tx y\n", `put a "x y"`},
		{"put     host  db  1  \nupdate  n   7   \" x \"", `put host "db  1"; update n " x "`},
		{"put b\nput c \nput a=b \"\"", `put b ""; put c ""; put a=b ""`},
		{`put a "x\ny" `, `put a "x\ny"`},
		{"put a #fff\nput b {\"c\": \"d # e\"}\nput c =", `put a "#fff"; put b "{\"c\": \"d # e\"}"; put c "="`},
		{"put a 1\nput a 2\npurge a\ndel a \nput a 3", `put a "1"; put a "2"; purge a ""; del a ""; put a "3"`},

		{"put retries=3", "line 1: key retries=3 has no value"},
		{"put retries = 3", "line 1: the key and the value are separated by a space"},
		{"put a 'two words'", "line 1: only straight double quotes"},
		{"put a “two words”", "line 1: only straight double quotes"},
		{"put a 1 # one", "line 1: a comment must be on its own line"},
		{"\nput a caf\xe9", "line 2: invalid text encoding"},
		{`put a "\ud83d"`, `line 1: \ud83d is half of a UTF-16 surrogate pair`},
		{"put a 1\rput b 2\r", "line 1 contains a carriage return"},
		{"pit a 1", `line 1: unknown operation "pit"`},
		{"put", `line 1: invalid key ""`},
		{"put a.* 1", `line 1: invalid key "a.*"`},
		{"update a x 1", `line 1: invalid revision "x": write update KEY REVISION VALUE`},
		{"del a x", `line 1: invalid revision "x": write del KEY REVISION`},
		{"purge a 1", `line 1: unexpected text "1"`},
		{`put a "x" y`, "line 1: the value starts with a quote but is not a JSON string"},
		{"del a\n\ncreate a 1", "line 3: line 1 already changes key a"},
		{"put a 1\ndel a 1", "line 2: line 1 already changes key a"},
		{"# nothing", "the transaction is empty"},
	} {
		steps, err := ParseTransaction([]byte(test.text))
		if err != nil {
			if !strings.HasPrefix(err.Error(), test.want) {
				t.Errorf("%q:\n got %v\nwant %s", test.text, err, test.want)
			}
			continue
		}
		var got []string
		for _, s := range steps {
			got = append(got, s.op+" "+s.key+" "+strconv.Quote(string(s.value)))
		}
		if all := strings.Join(got, "; "); all != test.want {
			t.Errorf("%q:\n got %s\nwant %s", test.text, all, test.want)
		}
	}
}
