package mirror

// tailCarriedMin is the number of messages from which a count is carried from page to page.
const tailCarriedMin = 4096

// TailCount is the number of messages that a remote reader has yet to read. Counting them can read them all, so a count for
// every page would make a catch-up quadratic. So the reader sends a large count back with its next request, and the origin
// updates it.
type TailCount struct {
	From uint64 `json:"from"`
	Last uint64 `json:"last"` // the origin's last sequence when it counted
	Msgs uint64 `json:"msgs"`
}

// countTail returns the count of the messages after a page that q has requested. last is the origin's last sequence, and
// count counts the matching messages from a sequence on.
//
// A carried count still includes the messages that were removed since they were counted. It is exact again once it is
// small, or the reader has reached its end.
func (q *PageRequest) countTail(pg *page, last uint64, count func(from uint64) (uint64, error)) (TailCount, error) {
	from, carried, read := pg.through+1, uint64(0), uint64(len(pg.msgs))
	if t := q.Tail; t != nil && t.From == q.From && pg.through < t.Last && t.Last <= last && t.Msgs >= read+tailCarriedMin {
		from, carried = t.Last+1, min(t.Msgs-read, t.Last-pg.through)
	}
	n, err := count(from)
	return TailCount{From: pg.through + 1, Last: last, Msgs: carried + n}, err
}
