package api

import (
	"encoding/base64"
	"encoding/json"
	"strconv"
	"strings"
	"time"
)

// Subjects of the multi-key requests, relative to the API prefix. Each is followed by the stream name and a subject
// filter, as in a direct get.
const (
	RangeSubject      = "CLEAT.RANGE."
	DeleteKeysSubject = "CLEAT.DELETE."
)

// Bounds of a page of keys.
const (
	RangeLimitDefault = 1000
	RangeLimitMax     = 10000
	RangeBytesDefault = 900 << 10 // fits the default max_payload of a leaf connection
	RangeBytesMax     = 8 << 20

	// RangeKeyOverhead is an upper bound on the size of a RangeKey's JSON encoding, in bytes, not counting the key and
	// value.
	RangeKeyOverhead = 100
)

// MetadataOwner of a consumer identifies the user with grants who created it. No other such user can see or use it.
const MetadataOwner = "cleat.owner"

// Errors of the multi-key requests (range read and delete by filter).
var (
	ErrKeysRequest = &Error{Code: 400, ErrCode: ErrBadRequest.ErrCode, Description: "bad request: {err}"}
	ErrKeysDenied  = &Error{Code: 403, ErrCode: ErrBadRequest.ErrCode, Description: "permissions violation: {err}"}
)

// RangeRequest asks for a page of keys in byte order.
type RangeRequest struct {
	After    string `json:"after,omitempty"` // start after this key, which need not exist
	Limit    int    `json:"limit,omitempty"`
	MaxBytes int    `json:"max_bytes,omitempty"` // of the reply; the first key is returned regardless
	Values   bool   `json:"values,omitempty"`
}

// RangeResponse is a page of keys, all as of one revision of the bucket.
type RangeResponse struct {
	Header
	Revision uint64     `json:"revision"`
	Keys     []RangeKey `json:"keys"`
	Next     string     `json:"next,omitempty"` // the After value for the next page; empty on the last page
}

// RangeKey is a key that has a value.
type RangeKey struct {
	Key      string    `json:"key"`
	Revision uint64    `json:"revision"`
	Created  time.Time `json:"created"`
	Value    []byte    `json:"value,omitempty"`
}

// Encode returns the same bytes as json.Marshal. It avoids reflection, which would be a large part of the cost of
// serving a page of keys.
func (r *RangeResponse) Encode() ([]byte, error) {
	frame := *r
	frame.Keys, frame.Next = []RangeKey{}, ""
	head, err := json.Marshal(&frame)
	if err != nil {
		return nil, err
	}
	size := len(head) + len(r.Next)
	for i := range r.Keys {
		size += RangeKeyOverhead + len(r.Keys[i].Key) + base64.StdEncoding.EncodedLen(len(r.Keys[i].Value))
	}
	b := append(make([]byte, 0, size), head[:len(head)-len("]}")]...)
	for i := range r.Keys {
		k := &r.Keys[i]
		if i > 0 {
			b = append(b, ',')
		}
		b = strconv.AppendUint(append(appendKey(append(b, `{"key":`...), k.Key), `,"revision":`...), k.Revision, 10)
		b = append(k.Created.AppendFormat(append(b, `,"created":"`...), time.RFC3339Nano), '"')
		if len(k.Value) > 0 {
			b = append(base64.StdEncoding.AppendEncode(append(b, `,"value":"`...), k.Value), '"')
		}
		b = append(b, '}')
	}
	b = append(b, ']')
	if r.Next != "" {
		b = appendKey(append(b, `,"next":`...), r.Next)
	}
	return append(b, '}'), nil
}

// appendKey appends key as a JSON string. Escaping is rare: only keys that the official NATS clients reject need it.
func appendKey(b []byte, key string) []byte {
	if strings.ContainsFunc(key, func(r rune) bool { return r < '-' || r > 'z' || r == '<' || r == '>' || r == '\\' }) {
		quoted, _ := json.Marshal(key) // Strings always encode.
		return append(b, quoted...)
	}
	return append(append(append(b, '"'), key...), '"')
}

// DeleteKeysRequest deletes or counts a bounded number of the keys that match a filter.
type DeleteKeysRequest struct {
	After    string `json:"after,omitempty"`
	Revision uint64 `json:"revision,omitempty"` // keys written after it are kept; 0: the current revision
	DryRun   bool   `json:"dry_run,omitempty"`
	Message  string `json:"message,omitempty"` // see HeaderMessage
}

// DeleteKeysResponse is the result of one batch of a delete by filter. If Next is set, keys remain, and the caller
// repeats the request with Next and Revision.
type DeleteKeysResponse struct {
	Header
	Keys     uint64 `json:"keys"`
	Revision uint64 `json:"revision"`
	Next     string `json:"next,omitempty"`
}
