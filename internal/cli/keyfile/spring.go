package keyfile

import (
	"regexp"
	"strings"
)

// springSelectors are the settings with which Spring selects documents or values in ways that an import does not follow.
// The patterns match keys in lower case without dashes and underscores, because Spring ignores those differences.
var springSelectors = []struct {
	key    *regexp.Regexp
	effect string
}{
	{regexp.MustCompile(`^spring\.profiles\.(include|group|default)\b`), "activates further profiles in Spring, but not here; name each with --profile"},
	{regexp.MustCompile(`^spring\.config\.activate\.oncloudplatform\b`), "limits its document to one platform in Spring, but the document is imported"},
	{regexp.MustCompile(`^spring\.config\.import\b`), "loads further values in Spring, which are not imported"},
}

var (
	springActive    = regexp.MustCompile(`^spring\.profiles\.active\b`)
	springCondition = regexp.MustCompile(`^spring\.(config\.activate\.onprofile\b|profiles$)`)
	relaxed         = strings.NewReplacer("-", "", "_", "")
)

// noteDifferences warns where the file's own application would use other documents or values than the import does.
func (f *File) noteDifferences(all, selected []*document) {
	chosen := len(f.o.Profiles) > 0 || f.o.Document > 0
	noted := map[string]bool{}
	once := func(e entry, effect string) {
		if !noted[effect] {
			f.note(e.line, "%s %s", e.key, effect)
		}
		noted[effect] = true
	}
	for _, d := range selected {
		for _, e := range d.entries {
			key, placeholder := relaxed.Replace(strings.ToLower(e.key)), envReference.Match(e.value)
			for _, s := range springSelectors {
				if s.key.MatchString(key) {
					once(e, s.effect)
				}
			}
			switch {
			case strings.HasPrefix(key, "%") && f.Format != Env:
				once(e, "overrides another key in a Quarkus profile, but not here")
			case springCondition.MatchString(key) && (len(d.profiles()) == 0 || len(all) == 1 && !chosen):
				once(e, "limits its document to a profile in Spring, but the document is imported")
			case springActive.MatchString(key) && len(all) > 1 && !chosen && (placeholder || d != all[0] || strings.HasPrefix(string(e.value), "@")):
				once(e, "selects documents in Spring, but not here; choose them with --profile")
			case placeholder && (f.Format == YAML || f.Format == Properties):
				once(e, "has a ${...} placeholder; all placeholders are stored as written")
			}
		}
	}
}
