package consumer

import (
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// Purged moves the delivered position and the ack floor past the messages that a purge removed. An empty filter stands
// for the whole stream. The consumer has already been notified of the individual removals.
func (c *Consumer) Purged(r storage.Reader, filter string) {
	own := c.Filters()
	if filter != "" && len(own) > 0 && !api.SubjectsOverlap(own, []string{filter}) || c.source.first != nil || c.source.feed != nil {
		return
	}
	c.deleted = nil // A purge is not reported message by message.
	st := r.State()
	next := st.FirstSeq
	if filter != "" && len(own) > 0 && !slices.ContainsFunc(own, func(f string) bool { return !subject.Subset(f, filter) }) {
		// The purge covered all of the consumer's subjects, so the consumer can skip to the first remaining message
		// that matches the purge filter, even if other subjects have older messages.
		next = st.LastSeq + 1
		if seq, _, ok := r.NextSeq([]string{filter}, st.FirstSeq); ok {
			next = seq
		}
	}
	if next > 1 && r.Err() == nil {
		c.acks.Skip(next - 1)
		c.source.cursor.next = max(c.source.cursor.next, next)
	}
}
