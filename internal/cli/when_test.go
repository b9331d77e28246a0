package cli

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"
)

func TestParseTime(t *testing.T) {
	zurich, err := time.LoadLocation("Europe/Zurich")
	if err != nil {
		t.Fatal(err)
	}
	now := time.Date(2026, 6, 1, 12, 0, 0, 0, time.UTC)
	for text, want := range map[string]string{
		"2026-01-02T15:04:05Z":            "2026-01-02T15:04:05Z",
		"2026-01-02 15:04:05":             "2026-01-02T14:04:05.999999999Z",
		"[2026-07-02 15:04:05]":           "2026-07-02T13:04:05.999999999Z",
		"2026/01/02 15:04:05.250000":      "2026-01-02T14:04:05.25Z",
		"2026-01-02 15:04":                "2026-01-02T14:04:00Z",
		"2026-01-02 15:04:05.5 +0000 UTC": "2026-01-02T15:04:05.5Z",
		"20260102T150405.123Z":            "2026-01-02T15:04:05.123Z",
		"1m30s ago":                       "2026-06-01T11:58:30Z",
		"5 min ago":                       "2026-06-01T11:55:00Z",
		"2 days ago":                      "2026-05-30T12:00:00Z",
		"2026-10-25 02:30:00":             "the local clocks showed this time twice; use 2026-10-25T02:30:00+02:00 or 2026-10-25T02:30:00+01:00",
		"2026-03-29 02:30:00":             "the local clocks skipped",
		"-5m ago":                         "use a time",
		"01/02/2026":                      "use a time",
	} {
		w, err := parseTime(text, zurich)
		got := w.At(now).UTC().Format(time.RFC3339Nano)
		if err != nil {
			got = err.Error()
		}
		if !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}

func TestPrintedTimeIncludesItsChange(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	for range 1000 {
		change := time.Unix(1.7e9+rng.Int64N(1e8), rng.Int64N(1e9))
		w, err := ParseTime(Time(change))
		if err != nil && strings.Contains(err.Error(), "twice") {
			continue
		}
		if after := w.At(time.Time{}).Sub(change); err != nil || after < 0 || after >= time.Second {
			t.Fatalf("%v was printed as %s and parsed as %v, %v", change, Time(change), w, err)
		}
	}
}
