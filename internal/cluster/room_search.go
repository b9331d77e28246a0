package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// Demand is what the new replicas of a stream need from their servers.
type Demand struct {
	Bytes    int64 // the data that each will receive
	MaxBytes int64 // a size limit that the stream will get later
	// Unverified checks Bytes, but sets no space aside. An account with a quota must not hold more by declaring a size.
	Unverified bool
	// Strict refuses the request if too few servers have room. Otherwise a new stream only prefers those that do, and an
	// update checks nothing.
	Strict bool
}

// roomSearch finds servers that have room for the new replicas of one request. Its methods run one at a time.
type roomSearch struct {
	c        *Cluster
	question roomQuestion
	asked    []uint64
	crowded  []roomAnswer // the servers without room, the one with the most first
}

func (c *Cluster) newRoomSearch(account string, cfg *api.StreamConfig, d Demand) *roomSearch {
	q := roomQuestion{Account: account, Stream: cfg.Name, Storage: cfg.Storage, Bytes: d.Bytes, Hold: d.Bytes > 0 && !d.Unverified}
	return &roomSearch{c: c, question: q}
}

// run calls choose with the servers to exclude until all the servers that it returns have room, and then calls done.
func (s *roomSearch) run(choose func(not []uint64) []uint64, done func()) {
	unasked := slices.DeleteFunc(slices.Clone(choose(s.excluded())), func(server uint64) bool {
		return slices.Contains(s.asked, server) || !s.c.capacity.mayRefuse(server, s.question.Storage)
	})
	if len(unasked) == 0 || s.c.Ctx.Err() != nil {
		done()
		return
	}
	s.asked = append(s.asked, unasked...)
	s.c.Go(func() {
		defer env{s.c}.TurnEnd()
		for _, a := range s.c.capacity.ask(unasked, s.question) {
			if !a.suffices(s.question.Bytes) {
				s.crowded = append(s.crowded, a)
			}
		}
		slices.SortFunc(s.crowded, func(a, b roomAnswer) int { return cmp.Or(cmp.Compare(b.Room, a.Room), cmp.Compare(a.from, b.from)) })
		s.run(choose, done)
	})
}

// excludeFullDisks counts the servers whose disks are full as having no room.
func (s *roomSearch) excludeFullDisks(servers []*meta.Server) {
	for _, server := range servers {
		if s.c.full.has(server.ID) || (server.ID == s.c.ServerID() && s.c.DiskFull()) {
			s.crowded = append(s.crowded, roomAnswer{from: server.ID})
		}
	}
}

func (s *roomSearch) excluded() (servers []uint64) {
	for _, a := range s.crowded {
		servers = append(servers, a.from)
	}
	return servers
}

// explain names the servers without room in a placement error.
func (s *roomSearch) explain(err error) error {
	refused, ok := errors.AsType[*api.Error](err)
	if !ok || !refused.Is(api.ErrNoPeers) || len(s.crowded) == 0 {
		return err
	}
	var names []string
	for _, server := range s.excluded() {
		names = append(names, s.c.PeerName(server))
	}
	slices.Sort(names)
	what := "another replica"
	if bytes := s.question.Bytes; bytes > 0 {
		what = fmt.Sprintf("a replica of %d bytes", bytes)
	}
	text := strings.TrimSuffix(refused.Description, insufficientStorage)
	return api.ErrNoPeers.With(fmt.Sprintf("%s%s (no room for %s on %s)", text, insufficientStorage, what, strings.Join(names, ", ")))
}

// end frees the space on the servers that the request's outcome does not use. If that is unknown, the promises expire.
func (s *roomSearch) end(r *meta.Result, err error) {
	if !s.question.Hold || (err != nil && Refusal(err) == nil) {
		return
	}
	for _, server := range s.asked {
		if r != nil && r.Stream != nil {
			if _, used := r.Stream.On(server); used {
				continue
			}
		}
		s.c.capacity.withdraw(server, s.question)
	}
}
