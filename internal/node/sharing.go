package node

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/nats-io/jwt/v2"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/monitor"
)

// connect applies the exports, imports and mappings of a configuration. In operator mode they come from the accounts' JWTs.
func (a *accounts) connect(c *config.Config) error {
	if c.Operator != nil {
		return nil
	}
	if err := a.broker.Share(sharing(c)); err != nil {
		return err
	}
	return rename(c, a.broker)
}

// sharing translates what accounts export and import.
func sharing(c *config.Config) map[string]broker.Sharing {
	all := make(map[string]broker.Sharing)
	for _, a := range c.Accounts {
		var s broker.Sharing
		for _, e := range a.Exports {
			s.Exports = append(s.Exports, broker.Export{
				Service: e.Service, Subject: e.Subject, Accounts: e.Accounts,
				Many: e.Service && e.ResponseType != "Singleton", TokenPosition: e.TokenPosition, Trace: e.AllowTrace,
			})
		}
		for _, i := range a.Imports {
			s.Imports = append(s.Imports, broker.Import{
				Service: i.Service, Account: i.Account, Subject: i.Subject, To: i.To, Prefix: i.Prefix, Trace: i.AllowTrace,
			})
		}
		all[a.Name] = s
	}
	return all
}

// rename has subjects lead where the configuration says, and traces of messages as well.
func rename(c *config.Config, b *broker.Broker) error {
	for _, a := range c.Accounts {
		if err := b.Account(a.Name).Map(broker.MappingsIn(c.Cluster.Name, append(mappings(a), defaultDomain(c, a.Name, a.JetStream != nil)...))); err != nil {
			return fmt.Errorf("account %s: %w", a.Name, err)
		}
		b.Account(a.Name).TraceTo(a.MsgTrace.Dest, a.MsgTrace.Sampling)
	}
	return nil
}

func mappings(a *config.Account) (all []broker.Mapping) {
	for _, m := range a.Mappings {
		one := broker.Mapping{Source: m.Source, Clusters: make(map[string][]broker.Destination)}
		for _, d := range m.To {
			to := broker.Destination{Subject: d.Subject, Weight: d.Weight}
			if d.Cluster == "" {
				one.To = append(one.To, to)
			} else {
				one.Clusters[d.Cluster] = append(one.Clusters[d.Cluster], to)
			}
		}
		all = append(all, one)
	}
	return all
}

// shared tells operators what an account shares. Imports that are not among those that work are invalid.
func shared(says, works broker.Sharing, mapped []broker.Mapping) (a monitor.Shared) {
	kinds := map[bool]jwt.ExportType{true: jwt.Service, false: jwt.Stream}
	for _, e := range says.Exports {
		one := monitor.ExportInfo{Accounts: e.Accounts, Export: jwt.Export{
			Subject: jwt.Subject(e.Subject), Type: kinds[e.Service], TokenReq: e.Approved, AccountTokenPosition: uint(e.TokenPosition), AllowTrace: e.Trace,
		}}
		if e.Service {
			one.ResponseType = map[bool]jwt.ResponseType{false: "Singleton", true: "Streamed"}[e.Many]
		}
		a.Exports = append(a.Exports, one)
	}
	for _, i := range says.Imports {
		local := cmp.Or(i.To, i.Subject)
		if i.Prefix != "" {
			local = i.Prefix + "." + i.Subject
		}
		one := monitor.ImportInfo{Import: jwt.Import{
			Subject: jwt.Subject(i.Subject), Account: i.Account, Type: kinds[i.Service], LocalSubject: jwt.RenamingSubject(local), AllowTrace: i.Trace,
		}}
		if i.Service {
			one.To = jwt.Subject(local) //nolint:staticcheck // Deprecated, and what nats-server answers.
		}
		one.Invalid = !slices.ContainsFunc(works.Imports, func(w broker.Import) bool {
			w.Approved = i.Approved
			return w == i
		})
		a.Imports = append(a.Imports, one)
	}
	for _, m := range mapped {
		if a.Mappings == nil {
			a.Mappings = make(map[string][]monitor.Destination)
		}
		m.Clusters[""] = m.To
		for _, cluster := range slices.Sorted(maps.Keys(m.Clusters)) {
			for _, d := range m.Clusters[cluster] {
				a.Mappings[m.Source] = append(a.Mappings[m.Source], monitor.Destination{Subject: d.Subject, Weight: uint8(d.Weight), Cluster: cluster})
			}
		}
	}
	return a
}
