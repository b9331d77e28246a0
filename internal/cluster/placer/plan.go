package placer

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// planProgress is what the plan loop keeps of a stream whose members are being changed, step by step: see replica.Status.Towards.
type planProgress struct {
	reading  atomic.Bool // a step waits for its read of the meta group
	reported time.Time   // when the outcome was last proposed to the meta group; the step that set reading owns it
}

// Run carries out membership changes, rebuilds lost replicas and balances leaders until the server stops.
func (pl *Placer) Run() {
	var moving map[Stream]*planProgress
	for round := range loop.Every(pl.host.Ctx, planEvery, nil) {
		now := time.Now()
		pl.transferIfRemoved()
		if round%healRounds == 0 {
			pl.recordOpened()
			pl.balance(now)
		}
		if round%healRounds == 0 || pl.healer.backlog {
			pl.heal(now)
		}
		if pl.plansChanged.Swap(false) || round%healRounds == 0 {
			moving = pl.findMoving(moving)
		}
		for s, p := range moving { // order: each is handled alone
			pl.plan(s, p)
		}
	}
}

// findMoving gives the streams whose members have to change, each with the progress that it had before.
func (pl *Placer) findMoving(before map[Stream]*planProgress) map[Stream]*planProgress {
	moving := make(map[Stream]*planProgress)
	for _, s := range pl.groups.Streams() {
		if s.Assignment().Plan != nil || hasStrayed(s) {
			moving[s] = cmp.Or(before[s], new(planProgress))
		}
	}
	return moving
}

const (
	planEvery  = 200 * time.Millisecond
	healRounds = 5 // between two looks at servers that are gone, or back, and at all streams
)

// hasStrayed reports whether this server leads a group whose members are not those that were decided, though there is no plan: a leader that had not heard
// yet of the end of a plan may have gone on with it.
func hasStrayed(s Stream) bool {
	st, a := s.Status(), s.Assignment()
	strange := func(id uint64) bool {
		return !slices.ContainsFunc(a.Replicas, func(m meta.Replica) bool { return m.ID == id })
	}
	conf := st.Conf
	return st.Leading && a.Plan == nil && (!st.ConfKept || len(conf.GetVoters()) != len(a.Replicas) || slices.ContainsFunc(conf.GetVoters(), strange) ||
		len(conf.GetLearners())+len(conf.GetVotersOutgoing()) > 0)
}

// plan takes the next step of a stream's plan, or towards the members that it is to have without one.
//
// Each step follows a linearizable read of the meta group. A leader that acted on an outdated assignment would remove members that were
// added since, or bring back those whose replicas are being deleted.
func (pl *Placer) plan(s Stream, p *planProgress) {
	if !s.Status().Leading || p.reading.Swap(true) {
		return
	}
	pl.groups.ReadMeta(func(err error) {
		defer p.reading.Store(false)
		if a := s.Assignment(); err == nil && a == pl.host.Meta().Stream(meta.Key{Account: a.Account, Name: a.Config.Name}) {
			pl.stepTowards(s, p, a)
		}
	})
}

// stepTowards takes one step towards the members of the current assignment. It does not block.
func (pl *Placer) stepTowards(s Stream, p *planProgress, a *meta.Stream) {
	st := s.Status()
	if !st.Leading {
		return
	}
	voters := a.Target()
	if a.Plan == nil {
		s.Converge(voters)
		return
	}
	lags := func(member uint64) bool { return !pl.opts.KeepsUp(a.ServerOf(member)) }
	if a.Plan.Absent && areBack(&st, a.Plan) && !slices.ContainsFunc(a.Plan.Remove, lags) {
		pl.reportPlan(p, meta.KindCancelPlan, &meta.CancelPlan{Account: a.Account, Name: a.Config.Name, Group: a.Group, Epoch: a.Plan.Epoch})
		return
	}
	if s.Converge(voters) {
		pl.reportPlan(p, meta.KindPlanDone, &meta.PlanDone{Account: a.Account, Name: a.Config.Name, Group: a.Group, Epoch: a.Plan.Epoch})
	}
}

// areBack reports whether all whom a plan replaces because of their absence take part again, before it has
// come to the change that they were to be removed by.
func areBack(st *replica.Status, p *meta.Plan) bool {
	return len(st.Conf.GetVotersOutgoing()) == 0 && len(p.Remove) > 0 && !slices.ContainsFunc(p.Remove, func(id uint64) bool {
		return !slices.Contains(st.Conf.GetVoters(), id) || !st.CaughtUp(id)
	})
}

// reportPlan proposes the outcome of a plan, repeatedly until the assignment changes. Only then may the replicas go that it removes.
func (pl *Placer) reportPlan(p *planProgress, kind meta.Kind, what any) {
	if time.Since(p.reported) > time.Second {
		p.reported = time.Now()
		pl.groups.ProposeMeta(meta.Encode(kind, what), meta.Outcome(func(error) {}))
	}
}
