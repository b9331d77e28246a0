package cluster

import (
	"bytes"
	"strings"

	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/stream"
)

// publishPaced proposes a command once the account's limit on in-flight bytes allows it; see quota.Account.Enter.
// Commands that store nothing also wait, so that all commands stay in order.
func (s *Stream) publishPaced(account *quota.Account, p *stream.Proposal, w Waiter) {
	if refused := p.Check(s.Config()); refused != nil {
		w.Done(nil, refused)
		return
	}
	write := s.writeOf(p)
	if pass, ok := account.Enter(write); ok {
		s.publishWith(pass, p, w)
		return
	}
	own := *p // The caller reuses its buffers.
	own.Encoded, own.Subject = bytes.Clone(p.Encoded), strings.Clone(p.Subject)
	own.Header, own.Data = bytes.Clone(p.Header), bytes.Clone(p.Data)
	if !account.Hold(write, own.Len(), func(pass quota.Pass) { s.publishWith(pass, &own, w) }) {
		w.Done(nil, ErrOverloaded)
	}
}

func (s *Stream) publishWith(pass quota.Pass, p *stream.Proposal, w Waiter) {
	if s.gone.Load() {
		pass.Cancel()
		w.Done(nil, ErrUnavailable)
		return
	}
	settle, refused := s.admitContained(p)
	if refused != nil {
		pass.Cancel()
		w.Done(nil, refused)
		return
	}
	s.route.Propose(*p, &settling{w, func(result any, err error) {
		if settle != nil {
			settle(result, err)
		}
		pass.Done()
	}})
}
