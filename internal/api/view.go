package api

import "encoding/json"

const (
	// MetadataView is the consumer metadata with which cleat's own watchers ask to be told of missed deletes. Its value is
	// the View that a resume continues, or the zero View. If such a watcher skips changes that may include a delete, the
	// server breaks its consumer sequence, so that it resumes.
	MetadataView = "cleat.view"
	// MetadataWatchStart answers MetadataView with a WatchStart, in the reply to the create request only.
	MetadataWatchStart = "cleat.watch_start"
)

// View identifies the initial values of a watch. Its JSON keys are also part of the peer protocol.
type View struct {
	Revision uint64 `json:"revision,omitempty"` // the bucket's last one when the watch began
	History  bool   `json:"history,omitempty"`  // the view has every stored revision, not only each key's newest
}

// WatchStart describes how a watch begins.
type WatchStart struct {
	View
	MissedDeletes bool `json:"missed_deletes,omitempty"` // since the revision at which it resumes, keys may have gone
	Removals      bool `json:"removals,omitempty"`       // it also reads the feed, in which each removal has ended its key's value
}

// View returns the value of MetadataView, and whether the consumer has a valid one.
func (c *ConsumerConfig) View() (v View, ok bool) {
	text, ok := c.Metadata[MetadataView]
	if !ok || json.Unmarshal([]byte(text), &v) != nil {
		return View{}, false
	}
	return v, true
}

// RemovesSilently reports whether a bucket's own settings let keys expire or be evicted without a marker.
func (c *StreamConfig) RemovesSilently() bool {
	evicts := c.Discard == DiscardOld && max(c.MaxBytes, c.MaxMsgs) > 0
	return evicts || ((c.MaxAge > 0 || c.AllowMsgTTL) && c.SubjectDeleteMarkerTTL == 0)
}
