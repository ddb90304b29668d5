package servertest

import (
	"regexp"

	"authd/api"
	"authd/cluster"
)

var (
	shellCommandPattern = regexp.MustCompile(`\brun\b|authd [a-z]+ (add|set|show|list|verify)| --[a-z]`)
	// RequestPattern matches the method, path and body of a request that a message names.
	RequestPattern = regexp.MustCompile(`(GET|POST|PUT|PATCH|DELETE) (/v1/[\w/-]+)(?: ({.*}))?`)
)

// CheckAdvice checks that text has no shell command, and that an app token may send the request that
// it names. It reports whether there is such a request.
func (e *Env) CheckAdvice(source, text string) (namesRequest bool) {
	e.Helper()
	if shellCommandPattern.MatchString(text) {
		e.Errorf("%s has a shell command: %s", source, text)
	}
	m := RequestPattern.FindStringSubmatch(text)
	if m == nil {
		return false
	}
	defer func(err error) { e.ProposeErr = err }(e.ProposeErr)
	e.ProposeErr = cluster.ErrNoLeader // a valid write gets this far, and changes nothing
	if resp := e.DoAs("app", m[1], m[2], m[3]); resp.Code >= 400 && resp.Problem.Code != api.CodeNoLeader {
		e.Errorf("%s names %s, but an app token gets %d %s", source, m[0], resp.Code, resp.Body)
	}
	return true
}
