package api

import "time"

// Subjects of the requests about many keys, after the API prefix. The stream's name and a subject filter follow, as in
// a direct get.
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
)

// Errors of the requests about many keys.
var (
	ErrKeysRequest = &Error{Code: 400, ErrCode: ErrBadRequest.ErrCode, Description: "bad request: {err}"}
	ErrKeysDenied  = &Error{Code: 403, ErrCode: ErrBadRequest.ErrCode, Description: "permissions violation: {err}"}
)

// RangeRequest asks for a page of keys in byte order.
type RangeRequest struct {
	After    string `json:"after,omitempty"` // a key, which need not exist
	Limit    int    `json:"limit,omitempty"`
	MaxBytes int    `json:"max_bytes,omitempty"` // of the reply; the first key is returned regardless
	Values   bool   `json:"values,omitempty"`
}

// RangeResponse is a page of keys, all as of one revision of the bucket.
type RangeResponse struct {
	Header
	Revision uint64     `json:"revision"`
	Keys     []RangeKey `json:"keys"`
	Next     string     `json:"next,omitempty"` // After of the next page; empty on the last page
}

// RangeKey is a key that has a value.
type RangeKey struct {
	Key      string    `json:"key"`
	Revision uint64    `json:"revision"`
	Created  time.Time `json:"created"`
	Value    []byte    `json:"value,omitempty"`
}

// DeleteKeysRequest deletes or counts a bounded number of the keys that match a filter.
type DeleteKeysRequest struct {
	After    string `json:"after,omitempty"`
	Revision uint64 `json:"revision,omitempty"` // keys written after it are kept; 0: the current revision
	DryRun   bool   `json:"dry_run,omitempty"`
	Message  string `json:"message,omitempty"` // see HeaderMessage
}

// DeleteKeysResponse reports one step. If Next is set, the caller repeats the request with Next and Revision.
type DeleteKeysResponse struct {
	Header
	Keys     uint64 `json:"keys"`
	Revision uint64 `json:"revision"`
	Next     string `json:"next,omitempty"`
}
