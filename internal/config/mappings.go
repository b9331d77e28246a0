package config

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/subject"
)

// mappingReader reads mappings of subjects.
type mappingReader struct{ *reader }

// into reads where subjects of an account lead: each to another one, or to several with weights.
func (r mappingReader) into(dst *[]Mapping) func(value) {
	return func(v value) {
		if !r.isBlock(v, v.key) {
			return
		}
		for _, e := range v.members() {
			if e.variable {
				continue
			}
			m := Mapping{Source: e.key}
			switch raw := e.raw.(type) {
			case string:
				m.To = []MapDestination{{Subject: raw, Weight: 100}}
			case []any:
				for _, d := range e.elements() {
					m.To = append(m.To, r.destination(d))
				}
			default:
				m.To = []MapDestination{r.destination(e)}
			}
			if r.check(e, m) {
				*dst = append(*dst, m)
			}
		}
		slices.SortFunc(*dst, func(a, b Mapping) int { return cmp.Compare(a.Source, b.Source) })
	}
}

func (r mappingReader) destination(v value) (d MapDestination) {
	if _, ok := v.raw.(map[string]any); !ok {
		r.fail(v, "Expected an entry for the mapping destination")
		return d
	}
	d.Weight = -1
	r.block(v, fields{
		"dest destination": r.str(&d.Subject),
		"cluster":          r.str(&d.Cluster),
		"weight": func(v value) {
			n, ok := v.raw.(int64)
			if s, text := v.raw.(string); text {
				i, err := strconv.Atoi(strings.TrimSuffix(s, "%"))
				n, ok = int64(i), err == nil
			}
			if !ok || n < 0 || n > 100 {
				r.fail(v, "Invalid weight %v for mapping destination", v.raw)
			}
			d.Weight = int(n)
		},
	}, "Unknown field %q for mapping destination")
	if d.Weight < 0 {
		r.fail(v, "Missing weight for mapping destination %q", d.Subject)
	}
	return d
}

// check says whether the mapping can be made.
func (r mappingReader) check(v value, m Mapping) bool {
	if !subject.Valid(m.Source) {
		r.fail(v, "Subject %q is not a valid subject", m.Source)
		return false
	}
	before := len(r.errs)
	total := map[string]int{} // by cluster
	for i, d := range m.To {
		if _, err := subject.NewTransform(m.Source, d.Subject); err != nil {
			r.fail(v, "Error adding mapping for %q to %q : %v", m.Source, d.Subject, err)
		}
		if slices.ContainsFunc(m.To[:i], func(o MapDestination) bool { return o.Subject == d.Subject }) {
			r.fail(v, "Error adding mapping for %q : duplicate entry for %q", m.Source, d.Subject)
		}
		if total[d.Cluster] += d.Weight; total[d.Cluster] > 100 {
			r.fail(v, "Error adding mapping for %q : total weight needs to be <= 100", m.Source)
		}
	}
	return len(r.errs) == before
}

// accountHashCall matches the functions that nats-server 2.15.4 expands in mappings, imports, exports and a leaf's denials.
var accountHashCall = regexp.MustCompile(`(?i)\{\{\s*account-hash[a-z-]*\s*\(\s*\)\s*}}`)

// warnOfAccountHashes warns of every account-hash function in v. This server would treat it as a literal subject token.
func (r *reader) warnOfAccountHashes(v value) {
	text, _ := v.raw.(string)
	if call := accountHashCall.FindString(v.key + "." + text); call != "" {
		r.hazard(v, "the subject function %s is not supported in this server; write the literal subject instead", call)
	}
	children := v.members()
	if _, ok := v.raw.([]any); ok {
		children = v.elements()
	}
	for _, child := range children {
		r.warnOfAccountHashes(child)
	}
}
