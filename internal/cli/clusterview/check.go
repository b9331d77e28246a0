package clusterview

import (
	"context"
	"encoding/json"
	"errors"
	"slices"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/monitor"
	"github.com/cleatkv/cleat/internal/natskv"
)

// The console and `cleat cluster check` show the same findings, because both get them from View.Problems on the system
// account's view. The CLI collects that view itself when it runs as a system user. For other users it asks a server,
// which collects the view in Answer.

// Findings is a server's reply on monitor.CheckSubject.
type Findings struct {
	Status   string    `json:"status"`
	Problems []Problem `json:"problems"`
	// Removed has an entry for each removed server that is still running, by server id. The value is true if a stream
	// still needs the server.
	Removed map[string]bool `json:"removed,omitempty"`
}

// Answer surveys the cluster on a server's behalf, and returns a function that answers requests on
// monitor.CheckSubject. account is "" for the system account.
func Answer(ask Ask) (func(account string, request []byte) (any, error), error) {
	v, err := SystemView(ask)
	if err != nil {
		return nil, err
	}
	return func(account string, request []byte) (any, error) {
		want := Expectations{Lag: LagMax}
		if len(request) > 0 {
			if err := json.Unmarshal(request, &want); err != nil {
				return nil, err
			}
		}
		problems := v.visibleTo(account).Problems(want)
		return Findings{LevelNames[WorstLevel(problems)], append([]Problem{}, problems...), v.removed()}, nil
	}, nil
}

// visibleTo returns the part of the system account's view that an account may see.
func (v *View) visibleTo(account string) *View {
	if account == "" {
		return v
	}
	own := &View{Name: v.Name, Account: account, Meta: v.Meta}
	for _, g := range v.Groups {
		if g.accountID == account {
			own.Groups = append(own.Groups, g)
		}
	}
	for _, s := range v.Servers {
		visible := *s
		visible.setHealth(s.health, func(about string) bool { return about == "" || about == account })
		own.Servers = append(own.Servers, &visible)
	}
	return own
}

// setHealth sets the server's health from its report, leaving out the parts about accounts that are not visible.
func (s *Server) setHealth(h *monitor.Healthz, visible func(account string) bool) {
	s.health = h
	if h == nil {
		return
	}
	s.Unhealthy = h.Error
	if i := slices.IndexFunc(h.Errors, func(e monitor.HealthProblem) bool { return visible(e.Account) }); i >= 0 {
		s.Unhealthy = h.Errors[i].Error
	}
	s.Warnings = slices.DeleteFunc(slices.Clone(h.Warnings), func(w monitor.HealthWarning) bool { return !visible(w.Account) })
}

// Check returns the user's view of the cluster and the problems in it. An ordinary account's view lacks the health of
// the servers, so Check asks the server for the problems, unless the user lacks permission.
func (c Client) Check(ctx context.Context, want Expectations) (*View, []Problem, error) {
	v, err := c.Fetch(ctx)
	switch {
	case cli.ExitCode(err) == cli.ExitAuth, errors.Is(err, natskv.ErrDenied):
		return nil, nil, err
	case err == nil && v.System:
		return v, v.Problems(want), nil
	}
	cluster, f, ok := c.findings(ctx, want)
	switch {
	case err != nil && len(f.Problems) > 0: // The problems explain why the view is unavailable.
		return &View{Name: cluster}, f.Problems, nil
	case err != nil:
		return nil, nil, err
	case ok && cluster == v.Name: // Another cluster may answer through a leaf connection.
		v.setRemoved(f.Removed)
		return v, f.Problems, nil
	}
	return v, v.Problems(want), nil
}

func (c Client) findings(ctx context.Context, want Expectations) (cluster string, f Findings, ok bool) {
	body, _ := json.Marshal(want) // Numbers always encode.
	replies, err := askServers[Findings](c.asker(ctx), monitor.CheckSubject, string(body), 1)
	if err != nil || len(replies) == 0 {
		return "", f, false
	}
	f = replies[0].Data
	for i, p := range f.Problems {
		f.Problems[i].Severity = max(Warning, slices.Index(LevelNames, p.Level))
	}
	return replies[0].Server.Cluster, f, true
}
