package config

import (
	"errors"
	"fmt"
	"net/url"
)

// HTTPAPI holds the settings of the HTTP API, which are in the kv block.
type HTTPAPI struct {
	Host           string
	Port           int // 0: the API is off
	AllowedOrigins []string
	Optional       bool // the address is from an earlier kv block, so the server starts even if it is unavailable
}

func (c *Config) checkHTTPAPI() error {
	h := &c.HTTPAPI
	switch {
	case h.Port == 0 && (h.Host != "" || len(h.AllowedOrigins) > 0):
		return errors.New(`the HTTP API has no port: set http: "HOST:PORT" in the kv block`)
	case h.Port == 0:
		return nil
	case h.Port < PortRandom || h.Port > 65535:
		return fmt.Errorf("kv.http: port %d: use 1 to 65535, or -1 for any free port", h.Port)
	}
	orDefault(&h.Host, c.Host)
	for _, origin := range h.AllowedOrigins {
		u, err := url.Parse(origin)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || origin != u.Scheme+"://"+u.Host {
			return fmt.Errorf("kv.http_allowed_origins: %q is not an origin such as https://app.example.com", origin)
		}
	}
	return nil
}
