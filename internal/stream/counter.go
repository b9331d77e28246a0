package stream

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/big"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
)

// In a counter stream, the newest message of each subject holds the sum of all increments to that subject.

// counterValue is the payload of a message in a counter stream. The total is a JSON string, because JSON parsers would
// round a large number.
type counterValue struct {
	Val string `json:"val"`
}

// checkCounter verifies that a message is an increment if and only if the stream is a counter stream.
func (p *publish) checkCounter(allowed bool) *api.Error {
	m := p.parsed
	switch {
	case len(m.Incr) == 0 && allowed:
		return api.ErrCounterIncrementMissing
	case len(m.Incr) == 0:
	case !isInteger(m.Incr):
		return api.ErrCounterIncrementInvalid
	case !allowed:
		return api.ErrCounterDisabled
	case len(p.data) > 0:
		return api.ErrCounterPayload
	case len(m.Rollup)+len(m.ExpectedStream)+len(m.ExpectedMsgID)+len(m.ExpectedSubject)+len(m.ExpectedSubjectSeq)+len(m.ExpectedSeq) > 0:
		return api.ErrCounterIncrementInvalid // An increment cannot have a precondition or a rollup.
	}
	return nil
}

// tally is the state of a counter, read from its newest message.
type tally struct {
	total *big.Int
	// seen holds the last total that was received from each source's counter, by source and subject. When the source
	// sends a new total, the counter grows by the difference between the two, so missed messages do not matter. An
	// entry is kept after its source is removed.
	seen map[string]map[string]string
}

// hdrCounterSources stores seen as JSON.
const hdrCounterSources = "Nats-Counter-Sources"

// seenBytesMax limits the header that stores the last total of each source (tally.seen), so that there is room for
// other headers.
const seenBytesMax = headerBytesMax / 2

// readTally returns the state of a counter. A read error is returned as err, which stops this replica. Rejecting the
// message instead would make this replica diverge from those that can read the counter.
func readTally(tx storage.Reader, name string) (c *tally, refused *api.Error, err error) {
	c = &tally{total: new(big.Int)}
	state, ok := tx.Subject(name)
	if !ok || state.Msgs == 0 {
		return c, nil, nil
	}
	m, err := tx.Load(state.Last)
	if err != nil {
		return nil, nil, fmt.Errorf("stream: load counter %d: %w", state.Last, err)
	}
	if c.total, ok = counterTotal(m.Data); !ok {
		return nil, api.ErrCounterBroken, nil
	}
	if seen := header.Get(m.Header, hdrCounterSources); seen != nil && json.Unmarshal(seen, &c.seen) != nil {
		return nil, api.ErrCounterBroken, nil
	}
	return c, nil, nil
}

func counterTotal(data []byte) (*big.Int, bool) {
	var v counterValue
	if json.Unmarshal(data, &v) != nil {
		return nil, false
	}
	return new(big.Int).SetString(v.Val, 10)
}

// increment rewrites the message so that it holds the new total.
func (c *tally) increment(p *publish, r *Result) *api.Error {
	by, ok := new(big.Int).SetString(string(p.parsed.Incr), 10)
	if !ok {
		return api.ErrCounterIncrementMissing // The source is not a counter stream. Published messages were validated earlier.
	}
	if len(p.parsed.StreamSource) > 0 {
		if by, ok = c.since(p); !ok {
			return api.ErrCounterBroken
		}
		p.header = header.Replace(p.header, header.Incr, by.String())
	}
	for header.Get(p.header, hdrCounterSources) != nil { // Only the server may set this header.
		p.header = header.RemoveFirst(p.header, hdrCounterSources)
	}
	if len(c.seen) > 0 {
		seen := c.encodeSeen()
		if len(seen) > seenBytesMax || len(p.header)+len(seen) > headerBytesMax-len(hdrCounterSources)-len(": \r\n") {
			return api.ErrHeaderExceedsMaximum
		}
		p.header = header.Add(p.header, hdrCounterSources, string(seen))
	}
	r.Value = c.total.Add(c.total, by).String()
	p.data = []byte(`{"val":"` + r.Value + `"}`)
	return nil
}

// encodeSeen returns seen as JSON. A subject may contain invalid UTF-8, which json.Marshal escapes only before Go 1.27,
// but every build must store the same bytes.
func (c *tally) encodeSeen() []byte {
	return appendObject(nil, c.seen, func(b []byte, totals map[string]string) []byte { return appendObject(b, totals, appendQuoted) })
}

func appendObject[V any](b []byte, members map[string]V, appendValue func([]byte, V) []byte) []byte {
	if members == nil {
		return append(b, "null"...)
	}
	b = append(b, '{')
	for i, name := range slices.Sorted(maps.Keys(members)) {
		if i > 0 {
			b = append(b, ',')
		}
		b = appendValue(append(appendQuoted(b, name), ':'), members[name])
	}
	return append(b, '}')
}

// appendQuoted appends a JSON string, with an escape for each invalid byte.
func appendQuoted(b []byte, s string) []byte {
	unquoted := func(valid string) []byte {
		text := appendJSON(nil, valid)
		return text[1 : len(text)-1]
	}
	b = append(b, '"')
	from := 0
	for i, r := range s {
		if r == utf8.RuneError && !strings.HasPrefix(s[i:], "\ufffd") {
			b = append(append(b, unquoted(s[from:i])...), `\ufffd`...)
			from = i + 1
		}
	}
	return append(append(b, unquoted(s[from:])...), '"')
}

// since returns how much a source stream's counter has changed: the total in p minus the last total received from that
// source. It records the new total in c.seen.
func (c *tally) since(p *publish) (*big.Int, bool) {
	stands, ok := counterTotal(p.data)
	from := strings.Fields(string(p.parsed.StreamSource))
	if !ok || len(from) < 5 {
		return nil, false
	}
	name, subj := from[0], from[4]
	before := new(big.Int)
	if v := c.seen[name][subj]; v != "" {
		if before, ok = before.SetString(v, 10); !ok {
			return nil, false
		}
	}
	if c.seen == nil {
		c.seen = make(map[string]map[string]string)
	}
	if c.seen[name] == nil {
		c.seen[name] = make(map[string]string)
	}
	c.seen[name][subj] = stands.String()
	return stands.Sub(stands, before), true
}

// count turns a publish that increments a counter into a message that holds the counter's new total.
func (p *publish) count(tx storage.Reader, r *Result) error {
	c, refused, err := readTally(tx, p.name)
	r.Err = refused
	if err != nil || refused != nil {
		return err
	}
	r.Err = c.increment(p, r)
	return nil
}
