package api

// MetadataKeepTTL set to "true" makes a write without a TTL inherit the TTL of the revision that it replaces.
const MetadataKeepTTL = "cleat.keep_ttl"

// KeepsTTL reports whether a write inherits the TTL of the revision that it replaces.
func (c *StreamConfig) KeepsTTL() bool { return c.Metadata[MetadataKeepTTL] == "true" }

// normalizeKeepTTL validates MetadataKeepTTL and enables per-message TTLs, without which it would have no effect.
func (c *StreamConfig) normalizeKeepTTL(pedantic bool) *Error {
	switch v := c.Metadata[MetadataKeepTTL]; {
	case v == "" || v == "false":
		return nil
	case v != "true":
		return invalid("metadata %s must be \"true\" or \"false\", not %q", MetadataKeepTTL, v)
	case c.Mirror != nil:
		return invalid("metadata %s cannot be set on a mirror; set it on the origin", MetadataKeepTTL)
	case pedantic && !c.AllowMsgTTL:
		return ErrPedantic.With("metadata " + MetadataKeepTTL + " requires allow_msg_ttl")
	}
	c.AllowMsgTTL = true
	return nil
}
