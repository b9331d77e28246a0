package config

import (
	"strings"
	"testing"
)

func TestDefaultMonitoringPortStaysOnLoopback(t *testing.T) {
	for _, test := range []struct{ args, image, want string }{
		{"--user a --pass b", "", "127.0.0.1"},
		{"--auth t", "", "127.0.0.1"},
		{"-a 0.0.0.0", "", "127.0.0.1"},
		{"-a 127.0.0.2", "", "127.0.0.2"},
		{"--auth t -m 8222", "", "0.0.0.0"},
		{"--auth t", "/data", "0.0.0.0"},
	} {
		f, err := ParseFlags("cleat", strings.Fields(test.args))
		if err != nil {
			t.Fatal(err)
		}
		f.ImageVolume = test.image
		if c, err := Load(f); err != nil || c.Monitor.Host != test.want || c.Monitor.Port != 8222 {
			t.Errorf("%+v: %+v, %v", test, c.Monitor, err)
		}
	}
}
