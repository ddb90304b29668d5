package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/d--j/go-milter"

	"authd/api"
	"authd/internal/agent/signer"
)

// A report is what a running agent tells [Check] about itself. Each address for keys or for the milter
// answers a request with signer.ReportMethod.
type report struct {
	SettingsHash string             `json:"settings_hash"` // see [config.hash]
	AcceptsToken bool               `json:"accepts_token"` // the request's token is the mail server's
	Unsigned     []api.UnsignedMail `json:"unsigned"`
}

const (
	// startTimeout is how long [Check] waits for the agent, which has often just been restarted.
	startTimeout      = 5 * time.Second
	startPollInterval = 100 * time.Millisecond
)

var (
	errNotRunning = errors.New("the agent is not running")
	errNotAgent   = errors.New("the program at this address does not answer as the agent")
)

// writeReport writes the report that r asks for.
func (h *vaultHandler) writeReport(w io.Writer, r *http.Request) error {
	return json.NewEncoder(w).Encode(report{
		SettingsHash: h.settingsHash,
		AcceptsToken: h.isAuthorized(r),
		Unsigned:     h.listUnsigned(),
	})
}

// serveReport answers an HTTP request that has arrived at the milter's address.
func (h *vaultHandler) serveReport(w io.Writer, r *http.Request) error {
	if err := checkLocalOrigin(r); err != nil {
		return err
	}
	io.WriteString(w, "HTTP/1.0 200 OK\r\n\r\n") // the next write reports any error
	return h.writeReport(w, r)
}

// askAgent returns the report of the agent at an address of the configuration. It is empty if the
// program there gives none.
func askAgent(address, token string) (r report, err error) {
	network, address := splitNetwork(address)
	dial := func(context.Context, string, string) (net.Conn, error) { return net.Dial(network, address) }
	client := http.Client{Timeout: startTimeout, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	req, _ := http.NewRequest(signer.ReportMethod, "http://localhost/", nil) // the URL is valid
	req.Header.Set("X-Vault-Token", token)
	resp, err := client.Do(req)
	switch {
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, fs.ErrNotExist):
		return r, errNotRunning
	case errors.Is(err, fs.ErrPermission):
		return r, errors.Unwrap(err)
	case err == nil:
		defer resp.Body.Close()
		_ = json.NewDecoder(resp.Body).Decode(&r)
	}
	return r, nil
}

// checkMilterIsAgent returns an error unless the milter at address asks to skip exactly the agent's
// protocol steps. A signature would prove nothing, because OpenDKIM may have the same imported key.
func checkMilterIsAgent(address string) error {
	s, err := milter.NewClient(splitNetwork(address)).Session(nil)
	if err != nil {
		return fmt.Errorf("%w: %w", errNotAgent, err)
	}
	defer s.Close()
	for step := milter.OptProtocol(1); step != 0; step <<= 1 {
		if s.ProtocolOption(step) != (signer.SkippedSteps&step != 0) {
			return errNotAgent
		}
	}
	return nil
}

// splitNetwork returns the arguments for [net.Dial] that reach an address of the configuration.
func splitNetwork(address string) (network, rest string) {
	if path, ok := strings.CutPrefix(address, "unix:"); ok {
		return "unix", path
	}
	return "tcp", address
}

// checkRunning returns a problem for each address of c that no agent serves. If there is none, it
// compares the agent with c, whose hash is settingsHash, and warns of mail that it could not sign.
func (c *config) checkRunning(ctx context.Context, settingsHash string) (problems []Problem, warnings []string) {
	token := "none"
	if c.MailServerTokenFile != "" {
		token, _ = readSecret(c.MailServerTokenFile) // Check has just read it
	}
	var r report
	for deadline := time.Now().Add(startTimeout); ; time.Sleep(startPollInterval) {
		problems = nil
		for _, address := range slices.Concat(c.Listen, c.Milter.Listen) {
			var err error
			r, err = askAgent(address, token)
			if err == nil && r.SettingsHash == "" && slices.Contains(c.Milter.Listen, address) {
				err = checkMilterIsAgent(address) // it may not have been restarted since an upgrade
			}
			if err != nil {
				problems = append(problems, Problem{Subject: "listen " + address, Err: err})
			}
		}
		if len(problems) == 0 {
			break
		}
		if ctx.Err() != nil || time.Now().After(deadline) {
			return problems, nil
		}
	}
	if !r.AcceptsToken || r.SettingsHash != settingsHash {
		warnings = append(warnings, "the running agent has older settings than its files, or an older release. "+
			"Run: systemctl restart authd-dns-agent")
	}
	for _, u := range r.Unsigned {
		warnings = append(warnings, fmt.Sprintf("the agent %s. See %s in docs/how-to/runbook.md", u, u.Cause.IssueKind()))
	}
	return nil, warnings
}
