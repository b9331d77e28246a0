package api

// Applied says how current the state in a StreamInfo is. A continuous backup needs it to check its message count exactly.
// Times are log time, in Unix nanoseconds.
type Applied struct {
	Config     uint64 `json:"config"`                // the revision of the configuration: 1 until the first edit
	Time       int64  `json:"time"`                  // no message with a later deadline has expired
	NextExpiry int64  `json:"next_expiry,omitempty"` // no stored message has an earlier deadline; 0: none has any

	SourceKeyEnds map[string]uint64 `json:"source_key_ends,omitempty"` // see Lineage; only while the stream has sources
}
