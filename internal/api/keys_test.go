package api

import (
	"encoding/json"
	"testing"
	"time"
)

func TestRangeResponseEncode(t *testing.T) {
	page := RangeResponse{Header: ReplyHeader("key_range_response"), Revision: 7, Keys: []RangeKey{}}
	for i, key := range []string{"a.B-c/d_e=9", `"`, `\`, "<", ">", "&", "\x01", "é\xff", ""} {
		want, _ := json.Marshal(&page)
		if got, err := page.Encode(); err != nil || string(got) != string(want) {
			t.Fatalf("got %s (%v), want %s", got, err, want)
		}
		page.Keys = append(page.Keys, RangeKey{Key: key, Revision: uint64(i), Created: time.Unix(int64(i), int64(i)*1000).UTC(), Value: make([]byte, i)})
		page.Next = key
	}
}
