package operator

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/jwt/v2"

	"github.com/cleatkv/cleat/internal/broker"
)

// Sharing is what the accounts export to and import from each other just now, and until when that holds; zero: until an
// account changes. Imports that no export allows are left out; missed says which, and why, and unknown names the accounts
// that would have to be looked up.
func (s *Accounts) Sharing() (all map[string]broker.Sharing, until time.Time, missed []error, unknown []string) {
	s.mu.RLock()
	accounts := maps.Clone(s.all)
	s.mu.RUnlock()
	now := time.Now()
	soonest := func(expires int64) {
		if t := time.Unix(expires, 0); expires != 0 && t.After(now) && (until.IsZero() || t.Before(until)) {
			until = t
		}
	}
	all = make(map[string]broker.Sharing)
	for name, a := range accounts { // order: a map of its own
		if len(a.Claims.Exports) > 0 {
			all[name] = broker.Sharing{Exports: exports(a.Claims)}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(accounts)) {
		a := accounts[name]
		if len(a.Claims.Imports) == 0 {
			continue
		}
		var imports []broker.Import
		for _, i := range a.Claims.Imports {
			var err error
			im := imported(i)
			if from := accounts[i.Account]; from == nil {
				err = fmt.Errorf("account %s is unknown to this server", i.Account)
				unknown = append(unknown, i.Account)
			} else if i.Token != "" {
				var expires int64
				expires, err = approved(from, name, i, now)
				im.Approved = err == nil
				soonest(expires)
			}
			if refused := broker.Check(all, name, im); refused == nil {
				err = nil // Nobody may have asked for an approval.
			} else if err == nil {
				err = refused
			}
			if err != nil {
				missed = append(missed, fmt.Errorf("account %s: cannot import %s %q: %w", label(a.Claims), i.Type, i.Subject, err))
				continue
			}
			imports = append(imports, im)
		}
		all[name] = broker.Sharing{Exports: all[name].Exports, Imports: imports}
	}
	return all, until, missed, unknown
}

// Shares is what the account's JWT says of exports, imports and mapped subjects, whether others agree or not.
func (a *Account) Shares() (broker.Sharing, []broker.Mapping) {
	s := broker.Sharing{Exports: exports(a.Claims)}
	for _, i := range a.Claims.Imports {
		s.Imports = append(s.Imports, imported(i))
	}
	return s, mappings(a.Claims)
}

// mappings are those of subjects within the account.
func mappings(c *jwt.AccountClaims) (all []broker.Mapping) {
	for source, to := range c.Mappings { // order: see broker.MappingsIn
		m := broker.Mapping{Source: string(source), Clusters: make(map[string][]broker.Destination)}
		for _, d := range to {
			one := broker.Destination{Subject: string(d.Subject), Weight: int(d.GetWeight())}
			if d.Cluster == "" {
				m.To = append(m.To, one)
			} else {
				m.Clusters[d.Cluster] = append(m.Clusters[d.Cluster], one)
			}
		}
		all = append(all, m)
	}
	return all
}

func exports(c *jwt.AccountClaims) (list []broker.Export) {
	for _, e := range c.Exports {
		list = append(list, broker.Export{
			Service: e.IsService(), Subject: string(e.Subject), Many: e.IsService() && !e.IsSingleResponse(),
			TokenPosition: int(e.AccountTokenPosition), Approved: e.TokenReq, Trace: e.AllowTrace,
		})
	}
	return list
}

// imported reads an import, also one of the old way, where "to" means different things for services and streams.
func imported(i *jwt.Import) broker.Import {
	im := broker.Import{Service: i.IsService(), Account: i.Account, Subject: string(i.Subject), To: string(i.LocalSubject), Trace: i.AllowTrace}
	switch to := i.GetTo(); {
	case to == "" || im.To != "":
	case im.Service:
		im.Subject, im.To = to, im.Subject
	default:
		im.Prefix = to
	}
	return im
}

// approved reports whether the token of an import is the exporter's approval, and when it expires.
func approved(from *Account, importer string, i *jwt.Import, now time.Time) (expires int64, err error) {
	c, err := jwt.DecodeActivationClaims(i.Token) // That it is about this import was judged with the account's JWT.
	if err != nil {
		return 0, fmt.Errorf("cannot decode the activation token: %w", err)
	}
	switch _, signs := from.Claims.SigningKeys[c.Issuer]; {
	case c.Subject != importer:
		return 0, errors.New("the activation token is for another account")
	case c.Issuer != i.Account && (c.IssuerAccount != i.Account || !signs):
		return 0, errors.New("the activation token is not signed by the exporting account or one of its current signing keys")
	case c.Expires != 0 && c.Expires <= now.Unix():
		return 0, fmt.Errorf("the activation token expired at %s; request a new one from the exporting account", time.Unix(c.Expires, 0).UTC().Format(time.RFC3339))
	case c.NotBefore > now.Unix():
		return c.NotBefore, errors.New("the activation token is not yet valid")
	}
	for _, e := range from.Claims.Exports {
		if e.Type == i.Type && c.ImportSubject.IsContainedIn(e.Subject) && e.IsClaimRevoked(c) {
			return 0, errors.New("the activation token was revoked")
		}
	}
	return c.Expires, nil
}
