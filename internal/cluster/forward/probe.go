package forward

import "log/slog"

// probeSubject names a request that no server implements, and that every release therefore declines at once.
const probeSubject = "PROBE"

// Probe reports to done whether a server answers a request within GatherTimeout. log receives a panic of done.
func (r *Router) Probe(server uint64, log *slog.Logger, done func(answered bool)) {
	requests := &Requests{Log: log, router: r}
	requests.Ask(server, "", probeSubject, nil, GatherTimeout, func(o Outcome) { done(o.Verdict == NotHere || o.Verdict == Answered) })
}
