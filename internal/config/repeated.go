package config

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/nats-server/v2/conf"
)

// Several kv blocks are merged, and the last value of each setting counts. The parser returns only the last block, so
// the others are recovered as overridden.go describes.

// inheritedKV returns the settings that only earlier kv blocks have. Each has the place of its block.
func inheritedKV(root value, files []source) (inherited []value, warnings []string) {
	top := 0
	if withoutOuterBraces(files[0]).text != files[0].text {
		top = 1
	}
	n := numbered{files: files, wanted: func(name string, depth int) bool { return depth == top && strings.EqualFold(name, "kv") }}
	n.expand(files[0], 0)
	if len(n.places) < 2 {
		return nil, nil
	}
	all, err := conf.ParseWithChecks(n.text.String())
	if err != nil {
		return nil, []string{"cannot merge kv blocks, so only the last one takes effect; do not name a variable kv"}
	}
	known := make(map[string]bool)
	for _, block := range root.members() {
		if strings.EqualFold(block.key, "kv") {
			for _, m := range block.members() {
				known[strings.ToLower(m.key)] = true
			}
		}
	}
	for _, block := range slices.Backward(n.members(all)) {
		_, serial := n.split(block.key)
		for _, m := range block.members() {
			if name := strings.ToLower(m.key); serial >= 0 && name != serialMark && !known[name] {
				known[name] = true
				inherited = append(inherited, value{key: m.key, raw: n.restore(m.raw), at: n.places[serial], variable: m.variable})
			}
		}
	}
	return inherited, nil
}

// mergeKV loads a configuration with its inherited settings. Older versions ignored those, and an upgrade must not keep
// a server from starting. So each one that makes the configuration invalid is omitted, and reported as a hazard.
func mergeKV(inherited []value, load func(inherited []value) (*Config, error)) (*Config, error) {
	c, err := load(inherited)
	if err == nil || len(inherited) == 0 {
		return c, err
	}
	if c, _ = load(nil); c == nil {
		return nil, err
	}
	// In the order of their names, http precedes http_allowed_origins, which needs it.
	inherited = slices.SortedFunc(slices.Values(inherited), func(a, b value) int { return strings.Compare(a.key, b.key) })
	var kept []value
	var hazards []string
	for _, setting := range inherited {
		merged, invalid := load(append(slices.Clip(kept), setting))
		if invalid == nil {
			c, kept = merged, append(kept, setting)
			continue
		}
		reason := strings.ReplaceAll(invalid.Error(), setting.at.String()+": ", "")
		hazards = append(hazards, problem{setting.at, fmt.Sprintf("%s in this kv block is ignored: %s", setting.key, reason)}.Error())
	}
	c.Hazards = append(c.Hazards, hazards...)
	return c, nil
}

// inherit reads the settings of earlier kv blocks.
func (l *loader) inherit(settings []value) {
	for _, s := range settings {
		before := len(l.errs)
		l.kv(value{key: "kv", raw: map[string]any{s.key: s.raw}, at: s.at})
		if s.variable { // A variable's definition may have any name.
			l.errs = l.errs[:before]
		}
	}
	l.cfg.HTTPAPI.Optional = l.cfg.HTTPAPI.Port != 0
}

// digestWith adds the inherited settings to the parser's digest, so that a change of them shows.
func digestWith(digest string, inherited []value) string {
	if len(inherited) == 0 {
		return digest
	}
	settings := make(map[string]any)
	for _, s := range inherited {
		settings[s.key] = s.raw
	}
	return fmt.Sprintf("sha256:%x", sha256.Sum256(fmt.Appendf(nil, "%s%#v", digest, settings))) // fmt sorts the keys of maps.
}
