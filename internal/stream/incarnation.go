package stream

import (
	"errors"
	"fmt"
	"time"
)

// ErrForeignData means that a log or an engine holds the data of another incarnation of a stream, or of another stream.
var ErrForeignData = errors.New("the stored data belongs to another stream")

// Identity identifies the stream that a state machine should hold, according to the meta group.
type Identity struct {
	Name        string
	Incarnation uint64 // 0 for a stream that was created before incarnations had random ids
	Created     int64  // Unix nanoseconds; stands in for a missing Incarnation; 0: not checked
}

// createdSlack is the tolerance when comparing a stream's creation times. Servers of the earliest release could record
// slightly different times for the same stream.
const createdSlack = 100 * time.Millisecond

// Expect makes the state machine refuse the data of any other stream. It checks the stored configuration now, and later
// every configuration that is applied or installed. Messages need no check, because a configuration always precedes
// them in the log. Call it before the first Apply.
func (s *Stream) Expect(id Identity) error {
	s.identity = &id
	if set := s.settings.Load(); set != nil {
		return id.check(&set.Configure)
	}
	return nil
}

func (id *Identity) check(c *Configure) error {
	switch {
	case id == nil:
		return nil
	case c.Config.Name != id.Name:
	case c.Incarnation != 0:
		if c.Incarnation == id.Incarnation {
			return nil
		}
	case id.Created == 0 || time.Duration(c.Created-id.Created).Abs() <= createdSlack:
		return nil
	}
	return fmt.Errorf("%w (%s, created %s, incarnation %d)",
		ErrForeignData, c.Config.Name, time.Unix(0, c.Created).UTC().Format(time.RFC3339Nano), c.Incarnation)
}
