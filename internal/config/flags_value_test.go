package config

import (
	"strings"
	"testing"
)

func TestFlagIsNoValue(t *testing.T) {
	for args, refused := range map[string]bool{"-sd -js": true, "-js -n --port=1": true, "-js -sd=-js -D": false, "--pass -secret -js": false} {
		if _, err := ParseFlags("cleat", strings.Fields(args)); (err != nil) != refused {
			t.Errorf("%s: %v", args, err)
		}
	}
}
