package process

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

// Get returns a page of the monitoring port. Any status but 200 is an error.
func (s *Server) Get(path string) (string, error) {
	scheme := "http://"
	if s.tls != nil {
		scheme = "https://"
	}
	client := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: s.tls}}
	response, err := client.Get(scheme + s.HTTP + path)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	page, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s: %s", path, response.Status, page)
	}
	return string(page), err
}

// Healthy returns an error unless /healthz succeeds.
func (s *Server) Healthy() error {
	_, err := s.Get("/healthz")
	return err
}

// state describes the server's health and Raft groups, for the log of a failed test.
func (s *Server) state() string {
	var all strings.Builder
	for _, path := range []string{"/healthz", "/raftz?acc=$SYS", "/raftz?acc=$G", "/jsz?streams=true&consumers=true"} {
		page, err := s.Get(path)
		if err != nil {
			page = err.Error()
		}
		fmt.Fprintf(&all, "%s: %.16384s\n", path, page)
	}
	return all.String()
}
