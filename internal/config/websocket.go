package config

import (
	"errors"
	"fmt"
	"net/url"
	"strings"
)

// webSocket reads the listener for browsers.
func (r *reader) webSocket(w *WebSocket, a *WebSocketAuth) func(value) {
	return func(v value) {
		if _, ok := v.raw.(map[string]any); !ok {
			r.fail(v, "Expected websocket to be a map, got %s", v)
			return
		}
		r.block(v, fields{
			"listen":      r.listen(&w.Host, &w.Port),
			"port":        r.port(&w.Port),
			"host net":    r.str(&w.Host),
			"advertise":   r.ignore("websocket addresses are not advertised to clients"),
			"no_tls":      r.boolean(&w.NoTLS),
			"tls":         r.tlsInto(&w.TLS),
			"same_origin": r.boolean(&w.SameOrigin),
			"allowed_origins allowed_origin allow_origins allow_origin origins origin": r.strs(&w.AllowedOrigins),
			"handshake_timeout":            r.duration(&w.HandshakeTimeout),
			"compress compression":         r.boolean(&w.Compression),
			"headers":                      r.strMap(&w.Headers),
			"authorization authentication": authReader{r}.webSocketAuth(a),
			"jwt_cookie user_cookie pass_cookie token_cookie": r.ignore("cookie authentication is not supported"),
			"no_auth_user":  r.str(&a.NoAuthUser),
			"ping_interval": r.ignore("the top-level setting applies"),
		}, unknownField)
	}
}

// webSocketAuth reads the authorization block of the WebSocket port.
func (r authReader) webSocketAuth(a *WebSocketAuth) func(value) {
	return func(v value) {
		if !r.isBlock(v, v.key) {
			return
		}
		r.block(v, fields{
			"user username": r.str(&a.User),
			"pass password": r.str(&a.Password),
			"token":         r.str(&a.Token),
			"timeout":       r.authTimeout(&a.Timeout),
		}, unknownField)
		if a.Password != "" && a.User == "" {
			r.fail(v, "websocket authorization has a password but no user")
		}
	}
}

// checkWebSocketAuth rejects credentials of the WebSocket port that conflict with the server's.
func (c *Config) checkWebSocketAuth() error {
	a := &c.WebSocketAuth
	switch hasUsers := len(c.AllUsers()) > 0; {
	case hasUsers && a.User != "":
		return errors.New("websocket authentication username not compatible with presence of users/nkeys")
	case hasUsers && a.Token != "":
		return errors.New("websocket authentication token not compatible with presence of users/nkeys")
	case c.Operator != nil && a.User+a.Token != "":
		c.Warnings = append(c.Warnings, "the credentials in websocket.authorization have no effect in operator mode; clients need a user JWT")
	}
	return c.checkNoAuthUser(a.NoAuthUser)
}

// checkWebSocket validates the listener, if there is one.
func (c *Config) checkWebSocket() error {
	w := &c.WebSocket
	if w.Port == 0 {
		return nil
	}
	if w.TLS == nil && !w.NoTLS {
		return errors.New("websocket requires TLS configuration")
	}
	if err := c.checkWebSocketAuth(); err != nil {
		return err
	}
	for _, o := range w.AllowedOrigins {
		u, err := url.ParseRequestURI(o)
		switch {
		case err != nil:
			return fmt.Errorf("unable to parse allowed origin: %v", err)
		case u.Scheme != "http" && u.Scheme != "https":
			return fmt.Errorf("unable to parse allowed origin %q: allowed origins must be absolute URLs with http or https scheme", o)
		case u.Host == "":
			return fmt.Errorf("unable to parse allowed origin %q: host is required", o)
		}
	}
	for key := range w.Headers {
		switch k := strings.ToLower(key); {
		case strings.HasPrefix(k, "sec-websocket-"):
			return fmt.Errorf("websocket: invalid header %q, \"Sec-WebSocket-\" prefix not allowed", key)
		case k == "host", k == "content-length", k == "connection", k == "upgrade", k == "nats-no-masking":
			return fmt.Errorf("websocket: invalid header %q not allowed", key)
		}
	}
	return nil
}
