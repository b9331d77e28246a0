package config

import (
	"path"
	"regexp"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
)

// BucketRule gives default settings to new buckets whose name matches.
type BucketRule struct {
	Match    string            // a bucket name in which * stands for any characters
	Settings map[string]string // as stream metadata
}

// BucketDefaults returns the settings of the first rule that matches a bucket's name, or nil.
func (c *Config) BucketDefaults(bucket string) map[string]string {
	for _, rule := range c.Buckets {
		if ok, _ := path.Match(rule.Match, bucket); ok { // The pattern has been validated.
			return rule.Settings
		}
	}
	return nil
}

var bucketPattern = regexp.MustCompile(`^[a-zA-Z0-9_*-]+$`)

// bucketRules reads kv.buckets.
func (l *loader) bucketRules(v value) {
	if _, ok := v.raw.([]any); !ok {
		l.fail(v, `buckets must be a list, such as [{ match: "*", retain: 24h }]`)
		return
	}
	for _, e := range v.elements() {
		if l.isBlock(e, "an entry of buckets") {
			l.cfg.Buckets = append(l.cfg.Buckets, l.bucketRule(e))
		}
	}
}

func (l *loader) bucketRule(v value) BucketRule {
	rule := BucketRule{Settings: make(map[string]string)}
	text := func(key string) func(value) {
		return func(v value) {
			var s string
			l.str(&s)(v)
			rule.Settings[key] = s
		}
	}
	duration := func(key string) func(value) {
		return func(v value) {
			s, ok := v.raw.(string)
			if !ok {
				l.notDuration(v)
			}
			rule.Settings[key] = s
		}
	}
	flag := func(key string) func(value) {
		return func(v value) {
			var on bool
			l.boolean(&on)(v)
			if on {
				rule.Settings[key] = "true"
			}
		}
	}
	before := len(l.errs)
	l.block(v, fields{
		"match":       l.str(&rule.Match),
		"retain":      duration(api.MetadataRetain),
		"audit":       flag(api.MetadataAudit),
		"keep_ttl":    flag(api.MetadataKeepTTL),
		"session_ttl": duration(api.MetadataSessionTTL),
		"resume":      text(api.MetadataResume),
		"reads":       text(api.MetadataReads),
		"storage":     text(api.MetadataStorage),
		"retain_bytes": func(v value) {
			n, err := parseSize(v.raw)
			if err != nil {
				l.fail(v, "retain_bytes %v", err)
			}
			rule.Settings[api.MetadataRetainBytes] = strconv.FormatInt(n, 10)
		},
		"compact_after": duration(api.MetadataCompactAfter),
		"ephemeral": func(v value) {
			var filters []string
			l.strs(&filters)(v)
			rule.Settings[api.MetadataEphemeral] = strings.Join(filters, ",")
		},
	}, unknownField)
	if len(l.errs) > before {
		return rule
	}
	if !bucketPattern.MatchString(rule.Match) {
		l.fail(v, `an entry of buckets needs match: a bucket name in which * stands for any characters, not %q`, rule.Match)
	}
	if _, err := (api.StreamConfig{Name: "KV_b", Storage: api.FileStorage, Metadata: rule.Settings}).Normalize(false); err != nil {
		l.fail(v, "%s", strings.NewReplacer("metadata cleat.", "", "cleat.", "").Replace(err.Description))
	}
	return rule
}
