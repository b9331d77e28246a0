package stream

// nats-server extends a TTL to the marker TTL in a stream with history, because an older message could outlast the marker. In
// a bucket, the marker of an expiry removes the key's history, so from format 18 on the TTL is honored (ADR 53).

// HonorsShortTTLs returns api.StreamInfo.ShortTTLs. Any goroutine may call it.
func (s *Stream) HonorsShortTTLs() bool {
	set := s.settings.Load()
	return set != nil && set.ShortTTLs
}

// NeedsShortTTLs reports whether the stream is a bucket with markers that lacks a KindShortTTLs command. Any other bucket
// gets the rule with its next configuration. Any goroutine may call it.
func (s *Stream) NeedsShortTTLs() bool {
	set := s.settings.Load()
	return set.isBucket() && !set.ShortTTLs && set.Config.SubjectDeleteMarkerTTL > 0
}

// EncodeShortTTLs returns a KindShortTTLs command.
func EncodeShortTTLs() []byte { return []byte{byte(KindShortTTLs)} }

func (a *apply) applyShortTTLs([]byte, *Result) error {
	if a.set.isBucket() {
		set := *a.set
		set.ShortTTLs = true
		a.saveSettings(&set)
	}
	return nil
}
