package httpapi

import (
	"bufio"
	"bytes"
	"encoding/base64"
	"encoding/json"
	"math/rand/v2"
	"testing"
)

// A value that is encoded in pieces has the same JSON as one that is encoded whole.
func TestValueInPieces(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	alphabet := []string{"a", `"`, "}", "\x00", "\n", "<", "é", "\u2028", "😀"}
	for i := range 100 {
		var value []byte
		for size := r.IntN(4)*encodedPiece + r.IntN(5); len(value) < size; {
			value = append(value, alphabet[r.IntN(len(alphabet))]...)
		}
		whole := event{Key: "k", Value: string(value), Encoding: "text"}
		if i%2 == 1 {
			value = append(value, 0xff)
			whole.Value, whole.Encoding = base64.StdEncoding.EncodeToString(value), "base64"
		}
		var got bytes.Buffer
		w := bufio.NewWriter(&got)
		writeWithValue(w, event{Key: "k", Encoding: encodingOf(value)}, encodingOf(value), value)
		w.Flush()
		if want, _ := json.Marshal(whole); !bytes.Equal(got.Bytes(), want) {
			t.Fatalf("value %d of %d bytes is encoded differently", i, len(value))
		}
	}
}
