package export

import "testing"

func TestMountCoversItself(t *testing.T) {
	host := mount{id: "1", parent: "0", device: "8:1", root: "/", point: "/"}
	overlay := mount{id: "1", parent: "0", device: "0:50", root: "/", point: "/"}
	volume := mount{id: "1", parent: "0", device: "8:1", root: "/etc", point: "/data"}
	for name, c := range map[string]struct {
		parent mount
		point  string
		want   bool
	}{
		"systemd":                      {host, "/etc/app", true},
		"another path":                 {host, "/srv/app", false},
		"the same path in a container": {overlay, "/etc/app", false},
		"inside its mounted parent":    {volume, "/data/app", true},
		"an invisible parent":          {mount{id: "7", device: "8:1", root: "/", point: "/"}, "/etc/app", false},
	} {
		m := mount{id: "2", parent: "1", device: "8:1", root: "/etc/app", point: c.point}
		if got := m.coversItself([]mount{c.parent, m}); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}
