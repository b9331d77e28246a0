package cpu

import (
	"testing"
	"testing/fstest"
)

func TestLimit(t *testing.T) {
	for _, c := range []struct {
		name, groups string
		files        map[string]string
		want         float64
	}{
		{"no control groups", "", nil, 4},
		{"unlimited", "0::/\n", map[string]string{"cpu.max": "max 100000\n"}, 4},
		{"container", "0::/\n", map[string]string{"cpu.max": "50000 100000\n"}, 0.5},
		{"above the host's", "0::/\n", map[string]string{"cpu.max": "800000 100000\n"}, 4},
		{"systemd slice", "0::/a/b\n", map[string]string{"a/cpu.max": "150000 100000\n", "a/b/cpu.max": "200000 100000\n"}, 1.5},
		{"v1 container", "3:cpuset:/\n2:cpu,cpuacct:/docker/1\n0::/\n", map[string]string{"cpu/cpu.cfs_quota_us": "25000\n", "cpu/cpu.cfs_period_us": "100000\n"}, 0.25},
		{"v1 unlimited", "1:cpu:/\n", map[string]string{"cpu/cpu.cfs_quota_us": "-1\n", "cpu/cpu.cfs_period_us": "100000\n"}, 4},
	} {
		root := fstest.MapFS{"proc/self/cgroup": {Data: []byte(c.groups)}}
		for name, text := range c.files {
			root["sys/fs/cgroup/"+name] = &fstest.MapFile{Data: []byte(text)}
		}
		if got := limit(root, 4); got != c.want {
			t.Errorf("%s: %g cores, want %g", c.name, got, c.want)
		}
	}
}
