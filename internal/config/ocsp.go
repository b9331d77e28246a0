package config

import (
	"strings"
	"time"
)

// Defaults of ocsp_peer.
const (
	defaultOCSPTimeout = 2 * time.Second
	defaultOCSPSkew    = 30 * time.Second
	defaultOCSPTTL     = time.Hour
)

// ocsp reads true, false, or a block.
func (r *reader) ocsp(o *OCSP) func(value) {
	return func(v value) {
		switch v.raw {
		case true:
			o.Mode = "auto"
			return
		case false:
			o.Mode = "never"
			return
		}
		if r.isBlock(v, "ocsp") {
			r.block(v, fields{
				"mode": func(v value) {
					if s, ok := v.raw.(string); ok {
						v.raw = strings.ToLower(s)
					}
					r.oneOf(&o.Mode, "auto", "must", "always", "never")(v)
				},
				"allowed_clockskew": r.ignore("the tolerance for OCSP responses is fixed"),
				"url urls":          r.strs(&o.URLs),
			}, "error parsing ocsp config: unknown field %q")
		}
	}
}

// ocspPeer reads true, false, or a block, which has to say "verify: true" to count.
func (r tlsReader) ocspPeer(v value) *OCSPPeer {
	p := &OCSPPeer{Timeout: defaultOCSPTimeout, ClockSkew: defaultOCSPSkew, TTL: defaultOCSPTTL}
	verify, ok := v.raw.(bool)
	if !ok {
		if !r.isBlock(v, "ocsp_peer") {
			return nil
		}
		stated := false
		r.block(v, fields{
			"verify":                           func(v value) { stated = true; r.boolean(&verify)(v) },
			"ca_timeout":                       r.timeout(&p.Timeout, "ocsp_peer"),
			"allowed_clockskew":                r.timeout(&p.ClockSkew, "ocsp_peer"),
			"cache_ttl_when_next_update_unset": r.timeout(&p.TTL, "ocsp_peer"),
			"warn_only":                        r.boolean(&p.WarnOnly),
			"unknown_is_good":                  r.boolean(&p.UnknownIsGood),
			"allow_when_ca_unreachable":        r.boolean(&p.AllowUnreachable),
		}, "error parsing tls peer config, unknown field %q")
		const unverified = `field %q has no effect without "verify: true": revoked certificates are accepted`
		switch {
		case !stated:
			r.hazard(v, unverified+`; to accept them deliberately, set "verify: false"`, v.key)
		case !verify:
			r.warn(v, unverified, v.key)
		}
	}
	if !verify {
		return nil
	}
	return p
}
