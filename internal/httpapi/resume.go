package httpapi

import (
	"math"
	"net/http"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// An event's id is its revision. That does not identify a position in a bucket that was restored or recreated, so each
// event is followed by a block with only an id, REVISION-HISTORY. An EventSource dispatches no event for that block,
// but sends its id when it reconnects. Within the initial values, the id is REVISION-HISTORY_VIEW; see natskv.Position.
// After a removal without a marker, it is REVISION-HISTORY.REMOVED, so that a resume does not repeat that removal.

// resumeID returns the id-only block for a position.
func (c *call) resumeID(at natskv.Position) string {
	id := strconv.FormatUint(at.Revision, 10) + "-" + c.bucket.History.ID
	if at.View > 0 {
		id += "_" + strconv.FormatUint(at.View, 10)
	} else if at.Removed > 0 {
		id += "." + strconv.FormatUint(at.Removed, 10)
	}
	return "id: " + id + "\n\n"
}

// resumePoint returns the options with which the request continues a watch. From is 0 for the current values. reset is set
// if the client's values are from an abandoned history of the bucket.
func (c *call) resumePoint() (o natskv.WatchOptions, reset bool, err error) {
	text := c.r.Header.Get("Last-Event-ID")
	if text == "" {
		return o, false, nil
	}
	position, removedText, afterRemoval := strings.Cut(text, ".")
	position, viewText, inView := strings.Cut(position, "_")
	revision, history, named := strings.Cut(position, "-")
	last, err := strconv.ParseUint(revision, 10, 64)
	if err == nil && inView {
		o.View, err = strconv.ParseUint(viewText, 10, 64)
	}
	if err == nil && afterRemoval {
		o.Removed, err = strconv.ParseUint(removedText, 10, 64)
	}
	if err != nil || (afterRemoval && !named) || last == math.MaxUint64 {
		return o, false, failf(http.StatusBadRequest, "invalid Last-Event-ID %q: use the last id of the event stream", text)
	}
	if reset, err = c.checkHistory(max(last, o.View), history, named); reset || err != nil {
		return natskv.WatchOptions{}, reset, err
	}
	o.From = last + 1
	return o, false, nil
}

// checkHistory decides whether a client that has seen a history up to a revision must start over. named is false if it
// has sent only the revision.
func (c *call) checkHistory(last uint64, history string, named bool) (reset bool, err error) {
	switch info, h := c.bucket.Info, c.bucket.History; {
	case c.bucket.Incomplete():
		return false, failf(http.StatusServiceUnavailable, "the bucket is being restored: repeat the request")
	case last <= info.State.LastSeq && (!named && !h.Abandoned(last) || named && h.Continues(history, last)):
		return false, nil
	case !named && last <= info.State.LastSeq && info.Config.Metadata[api.MetadataResume] != api.ResumeStrict: // It was skipped.
	case !named:
		return false, failf(http.StatusGone, "cannot resume after revision %d, because the bucket is at revision %d: start a new watch", last, info.State.LastSeq)
	case info.Config.Metadata[api.MetadataResume] == api.ResumeStrict:
		return false, failf(http.StatusGone, "cannot resume after revision %d, because the bucket was restored or recreated: start a new watch", last)
	}
	return true, nil
}

// confirmHistory fails if the bucket has started a new history since it was opened. A watch that has resumed in between
// would continue without a reset.
func (c *call) confirmHistory() error {
	now, err := c.bucket.Reopen(c.ctx)
	if err == nil && now.History.ID != c.bucket.History.ID {
		return failf(http.StatusServiceUnavailable, "the bucket was restored or recreated while the watch started: repeat the request")
	}
	return err
}

// retryEventSource answers an EventSource's request that failed because of an outage with an empty stream, and reports
// whether it did. An EventSource reconnects after an empty stream, but gives up permanently after any status but 200.
func retryEventSource(w http.ResponseWriter, r *http.Request, err error) bool {
	if r.Method != http.MethodGet || !strings.Contains(r.Header.Get("Accept"), eventStream) || statusOf(err) != http.StatusServiceUnavailable {
		return false
	}
	w.Header().Set("Content-Type", eventStream)
	_, _ = pieceWriter{w}.Write([]byte(": unavailable\nretry: 1000\n\n")) // An error means that the client has disconnected.
	return true
}
