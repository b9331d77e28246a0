package kvclient

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyTheCapShortensTheDebounce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start, log := time.Now(), ""
		d := debouncer[int]{quiet: 45 * time.Second, promptStart: true, repeat: time.Tick(repeatEvery),
			notify: func(text string) { log += text + " " }}
		_ = d.run(t.Context(), func(_ context.Context, changed func(int)) error {
			for i, seconds := range []time.Duration{52, 47} { // The first change spans a repetition, the second a retry.
				changed(i)
				time.Sleep(seconds * time.Second)
			}
			for range 12 {
				changed(2)
				time.Sleep(40 * time.Second)
			}
			return nil
		}, func(value int) error {
			log += fmt.Sprint(value, "@", time.Since(start).Seconds(), " ")
			if value == 1 {
				return errors.New("failed")
			}
			return nil
		})
		if want := "0@0 1@97 failed 1@98 2@549 "; log != want {
			t.Errorf("got %s, want %s", log, want)
		}
	})
}
