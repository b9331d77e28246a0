//go:build !unix

package logging

import (
	"errors"
	"io"
)

func newSyslog(string) (io.WriteCloser, writeFunc, error) {
	return nil, nil, errors.New("syslog is not supported on this operating system")
}
