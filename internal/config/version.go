package config

import (
	"cmp"
	"runtime/debug"
	"strings"
)

// "make release" sets these with linker flags. Otherwise the commit and date come from Go's build information.
var tag, commit, date string

// Version is the version of this product, such as 1.2.3. Commit and Date say which source it was built from, and are empty when the build recorded
// none.
var Version, Commit, Date = build(debug.ReadBuildInfo())

// sourceVersion is the version of a build that "make release" has not stamped with a tag.
const sourceVersion = "0.14.0"

func build(info *debug.BuildInfo, ok bool) (string, string, string) {
	revision, when := commit, date
	if ok {
		for _, s := range info.Settings {
			switch s.Key {
			case "vcs.revision":
				revision = cmp.Or(revision, s.Value)
			case "vcs.time":
				when = cmp.Or(when, s.Value)
			}
		}
	}
	return cmp.Or(strings.TrimPrefix(tag, "v"), sourceVersion), revision[:min(len(revision), 7)], when
}

// The versions of the protocol.
const (
	// ProtocolVersion is the version told to NATS clients, in INFO and in /varz. Clients decide by it
	// which features to use, so it names the newest nats-server release whose client visible
	// features are all here. The JetStream API level, api.Level, belongs to it.
	ProtocolVersion = "2.15.0"

	// Proto is the number of the client protocol: 1 means that INFO may be sent at any time.
	Proto = 1
)
