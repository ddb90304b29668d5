package agent

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/netip"
	"runtime"
	"strings"
	"syscall"
	"time"

	"authd/api"
)

// [Check] must find out whether the agent listens at an address of the configuration. A test message
// would prove nothing, because OpenDKIM may have that port, and the same imported key. So once the agent
// has an address, it also opens a Unix socket that is named after it. It writes a [report] to each
// connection there, and reads nothing.

// A report is what a running agent tells [Check] about itself. Every local user may read it.
type report struct {
	SettingsHash string             `json:"settings_hash"` // see [config.hash]
	Unsigned     []api.UnsignedMail `json:"unsigned"`
	DiskError    string             `json:"disk_error,omitempty"` // see [keystore.Store.DiskError]
}

const (
	// startTimeout is how long [Check] waits for the agent, which has often just been restarted.
	startTimeout      = 5 * time.Second
	startPollInterval = 100 * time.Millisecond
	// reportTimeout limits the exchange of a report.
	reportTimeout  = 5 * time.Second
	maxReportBytes = 64 << 10
)

var (
	errNotRunning = errors.New("the agent is not running")
	errNotAgent   = errors.New("the program at this address does not answer as the agent")
)

// A service is what the agent offers to the mail server at an address.
type service string

const (
	keyService    service = "keys"
	milterService service = "milter"
)

// reportSocket returns the name of the Unix socket on which the agent that offers s at address
// gives its [report] to "authd agent check".
//
// On Linux, the name is abstract (see unix(7)). Such a socket needs no writable directory,
// disappears with the process, and belongs to the network namespace, as a loopback address does.
func (s service) reportSocket(address string) string {
	if a, err := netip.ParseAddrPort(address); err == nil { // one address has several spellings
		address = netip.AddrPortFrom(a.Addr().Unmap(), a.Port()).String()
	}
	sum := sha256.Sum256([]byte(address)) // a socket's path would make the name too long
	name := fmt.Sprintf("authd-agent-%s-%x", s, sum[:12])
	if runtime.GOOS == "linux" {
		return "@" + name
	}
	return "/tmp/" + name
}

// serveReports gives the agent's [report] to "authd agent check" until ctx is done. It uses a Unix
// socket whose name is derived from s and the listener's address. A failure is only logged, because
// signing does not depend on reports.
func (a *agent) serveReports(ctx context.Context, s service, listener net.Addr) {
	address := listener.String()
	if listener.Network() == "unix" {
		address = "unix:" + address
	}
	l, err := listen("unix:" + s.reportSocket(address))
	if err != nil {
		a.logger.Warn("authd agent check will not find this agent", "address", address, "error", err)
		return
	}
	context.AfterFunc(ctx, func() { l.Close() })
	go func() {
		for ctx.Err() == nil {
			c, err := l.Accept()
			if err != nil { // the process may have run out of file descriptors
				time.Sleep(startPollInterval)
				continue
			}
			// If these fail, the check reports that it got no answer.
			_ = c.SetDeadline(time.Now().Add(reportTimeout))
			_ = json.NewEncoder(c).Encode(a.report())
			c.Close()
		}
	}()
}

func (a *agent) report() report {
	r := report{SettingsHash: a.settingsHash}
	if err := a.store.DiskError(); err != nil {
		r.DiskError = err.Error()
	}
	if a.milter != nil {
		r.Unsigned = a.milter.ListUnsigned()
	}
	return r
}

// askAgent returns the report of the agent that offers s at an address of the configuration.
func askAgent(s service, address string) (r report, err error) {
	network, rest := splitNetwork(address)
	probe, err := net.DialTimeout(network, rest, reportTimeout)
	switch {
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, fs.ErrNotExist):
		return r, errNotRunning
	case errors.Is(err, fs.ErrPermission):
		return r, errors.New("permission denied: only the agent's user and group can use its socket")
	case err != nil:
		return r, err
	}
	probe.Close()
	c, err := net.DialTimeout("unix", s.reportSocket(address), reportTimeout)
	if err != nil {
		return r, errNotAgent
	}
	defer c.Close()
	if err := c.SetDeadline(time.Now().Add(reportTimeout)); err != nil {
		return r, err
	}
	if err := json.NewDecoder(io.LimitReader(c, maxReportBytes)).Decode(&r); err != nil {
		return r, fmt.Errorf("%w: %w", errNotAgent, err)
	}
	return r, nil
}

// splitNetwork returns the arguments for [net.Dial] that reach an address of the configuration.
func splitNetwork(address string) (network, rest string) {
	if path, ok := strings.CutPrefix(address, "unix:"); ok {
		return "unix", path
	}
	return "tcp", address
}

// checkRunning returns a problem for each listening address in c at which no agent runs. If there
// is no problem, it returns warnings instead: that the running agent's settings do not have the
// hash settingsHash, that it cannot write its cache, or that it was not allowed to sign some mail.
func (c *config) checkRunning(ctx context.Context, settingsHash string) (problems []Problem, warnings []string) {
	deadline := time.Now().Add(startTimeout)
	r, problems := c.askAtEachAddress()
	for len(problems) > 0 {
		if ctx.Err() != nil || time.Now().After(deadline) {
			return problems, nil
		}
		time.Sleep(startPollInterval)
		r, problems = c.askAtEachAddress()
	}
	if r.SettingsHash != settingsHash {
		warnings = append(warnings, "the running agent has older settings than its files. "+
			"Run: systemctl restart authd-dns-agent")
	}
	if r.DiskError != "" {
		warnings = append(warnings, "the agent cannot write its cache, so it needs a node after a restart: "+
			r.DiskError+". Correct that, and run: systemctl restart authd-dns-agent")
	}
	for _, u := range r.Unsigned {
		warnings = append(warnings, fmt.Sprintf("the agent %s. See %s in docs/how-to/runbook.md", u, u.Cause.IssueKind()))
	}
	return nil, warnings
}

// askAtEachAddress asks for the running agent's report at each listening address in c. It returns
// the report from the last address, and a problem for each address at which no agent answered.
func (c *config) askAtEachAddress() (r report, problems []Problem) {
	ask := func(s service, addresses []string) {
		for _, address := range addresses {
			var err error
			if r, err = askAgent(s, address); err != nil {
				problems = append(problems, Problem{Subject: "listen " + address, Err: err})
			}
		}
	}
	ask(keyService, c.Listen)
	ask(milterService, c.Milter.Listen)
	return r, problems
}
