package node

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/listen"
	"authd/internal/apiserver/request"
	"authd/internal/i18n"
	"authd/internal/node/buildinfo"
	"authd/internal/node/sso"
	"authd/internal/textfile"
	"authd/internal/web/console"
	"authd/internal/web/setuppage"
	"authd/internal/web/webui"
	"authd/keys"
	"authd/zone"
)

func (p *process) startAPI(ctx context.Context) error {
	catalog, err := p.loadTranslations()
	if err != nil {
		p.reportConfigProblem("words", fmt.Errorf("%w: the setup page uses the built-in text for the invalid entries",
			err))
	}
	handler := apiserver.New(apiserver.Config{
		Catalog:         catalog,
		LocalNode:       p.node,
		Members:         p.node.Members,
		Propagation:     p.node.ServingNodes,
		Certificates:    p.node.Certificates,
		Snapshots:       p.node.Backups,
		Keyring:         p.node.Keyring,
		Leader:          p.leader,
		Webhooks:        p.webhooks,
		CustomerDNS:     p.prober,
		AllowedNetworks: p.config.withDemoNetworks(p.config.DNSChecks.AllowedPrivateNetworks),
		Logger:          p.logger,
		LogQueue:        p.logQueue,
		NodeID:          p.config.ID,
		Version:         buildinfo.String(),
		Now:             p.node.Now,
		BackupHistory:   lastBackupMarker{p.config.DataDir},
		DNSStats:        p.dnsStats,
		DNSIssue:        p.dnsIssue,
		SaveDMARCReport: p.dmarcReportSaver(),
		LabMode:         isLabBuild,
		MaxProcs:        p.numCPUs,
		DigestSigner:    keys.NewSigningService(p.numCPUs),
	})
	p.node.SetExtraIssues(handler.LocalIssues)
	listenConfig := listen.Config{
		Addrs:       p.config.API.Listen.addrPorts(),
		CertFile:    p.config.API.CertFile,
		KeyFile:     p.config.API.KeyFile,
		Handler:     handler,
		SocketPath:  p.config.socketPath(),
		EnableHTTP2: true,
	}
	if cwd, err := os.Getwd(); err == nil && p.config.Demo.Enabled {
		// The directory of authd dev may be too deep for a socket's address.
		listenConfig.SocketPath = strings.TrimPrefix(listenConfig.SocketPath, cwd+"/")
	}
	if p.api, err = p.listenHTTP("api", p.config.API.PlainHTTP, listenConfig); err != nil {
		return err // already names the operation and address
	}
	p.startDMARCInbox(ctx, handler)
	if err := p.startWebPages(ctx, handler); err != nil && p.hadDataAtStartup {
		p.reportConfigProblem("web", err)
	} else if err != nil {
		return err
	}
	return nil
}

// listenHTTP opens the HTTP server of a configuration section, after adding the logger and
// certificates to settings. If an address cannot be bound, a node that started with data reports
// the problem and retries in the background, because its DNS service must start anyway. A new node
// fails.
func (p *process) listenHTTP(section string, plainHTTP bool, settings listen.Config) (*listen.Server, error) {
	explain := func(err error) error {
		if errors.Is(err, syscall.EADDRNOTAVAIL) {
			return fmt.Errorf("%w: %s.listen must be an address of this machine", err, section)
		}
		return err
	}
	settings.Logger = p.logger
	settings.GetPublicCertificate = p.publicCert.forHost
	settings.LoopbackHostOnly = p.config.Demo.Enabled
	if !plainHTTP {
		settings.GetCertificate = p.node.Certificates.Current
	}
	if p.hadDataAtStartup {
		settings.OnListenRetry = func(err error) { p.problems.Store(section, explain(err)) }
	}
	server, err := listen.Open(settings)
	return server, explain(err)
}

// dnsStats returns the DNS server's counters, which are zero until it has started.
func (p *process) dnsStats() zone.Stats {
	if dns := p.dns.Load(); dns != nil {
		return dns.Stats()
	}
	return zone.Stats{}
}

// dnsIssue returns why this node does not answer DNS queries, or nil if it does.
func (p *process) dnsIssue() *cluster.Issue {
	issue := func(cause cluster.Cause, message string) *cluster.Issue {
		return &cluster.Issue{Kind: api.IssueNodeNotServing, Cause: cause, Message: message}
	}
	if reason := p.removalReason.Load(); reason != nil {
		return issue(cluster.CauseDeleted, "this node was removed from the cluster and does not serve DNS: "+*reason)
	}
	if !slices.ContainsFunc(p.config.DNS.Listen, configAddr.isAssigned) {
		return issue("", "this machine has none of the addresses in dns.listen")
	}
	if p.dns.Load() != nil {
		return nil
	}
	if reason := p.dnsListenFailure.Load(); reason != nil {
		return issue("", "DNS listeners are not open: "+*reason)
	}
	return issue(cluster.CauseCatchingUp, "DNS listeners are not open: the node has not caught up with the cluster yet")
}

// startWebPages serves the console and setup pages on the configured addresses. Port 443 is open
// to everyone, so it gets only the setup pages.
func (p *process) startWebPages(ctx context.Context, apiHandler *apiserver.Handler) error {
	c := p.config.Web
	shared := webui.Config{
		APITransport: apiHandler.InProcessTransport,
		Appearance:   apiHandler.Appearance,
		Logger:       p.logger,
		Now:          p.node.Now,
		Catalog:      apiHandler.Catalog(),
	}
	config := console.Config{
		Config:          shared,
		DeriveKey:       p.node.Keyring.DerivedKey,
		SessionEnded:    apiHandler.SessionEnded,
		EndSession:      apiHandler.EndSession,
		RedeemLoginCode: func(code string) (string, bool) { return redeemLoginCode(p.config.DataDir, code) },
	}
	if c.OIDC.Issuer != "" {
		issuer := sso.NewTokenIssuer(apiHandler.RootTransport("local"), request.WithSSOUser, p.node.Now)
		if provider, err := c.OIDC.newProvider(issuer); err == nil {
			// readConfiguredFiles has already reported any error.
			config.Provider = provider
		}
	}
	consolePages, err := console.New(config)
	if err != nil {
		return err
	}
	setupPages, err := setuppage.New(shared)
	if err != nil {
		return err
	}
	handler, err := webui.NewHandler(p.logger, setupPages, consolePages)
	if err != nil {
		return err
	}
	publicHandler, err := webui.NewHandler(p.logger, setupPages)
	if err != nil {
		return err
	}
	p.tasks.Go(func() { p.serveHTTPS(ctx, publicHandler) })
	p.tasks.Go(func() { p.watchHTTPSPort(ctx) })
	if len(c.Listen) == 0 {
		return nil
	}
	p.pagesServer, err = p.listenHTTP("web", c.PlainHTTP, listen.Config{
		Name:     "the web pages",
		Addrs:    c.Listen.addrPorts(),
		CertFile: c.CertFile,
		KeyFile:  c.KeyFile,
		Handler:  trustProxies(c.TrustedProxies, handler),
	})
	return err
}

// loadTranslations loads the translated texts for customers. It returns a usable catalog even with
// an error, because a new release may have other message codes than the operator's files.
func (p *process) loadTranslations() (*i18n.Catalog, error) {
	catalog, err := i18n.Load(p.config.Web.TranslationsDir)
	if err != nil {
		err = fmt.Errorf("web.translations_dir: %w", err)
	}
	return catalog, err
}

// trustProxies wraps pages so that RemoteAddr is the client's address for requests that come
// through one of proxies. Each proxy appends its peer's address to X-Forwarded-For, so the last
// entry that is not a proxy is reliable. The client can forge any earlier entry.
func trustProxies(proxies []netip.Prefix, pages http.Handler) http.Handler {
	isProxy := func(a netip.Addr) bool {
		return slices.ContainsFunc(proxies, func(prefix netip.Prefix) bool { return prefix.Contains(a) })
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		remote, err := netip.ParseAddrPort(r.RemoteAddr)
		client := remote.Addr().Unmap()
		if err != nil || !isProxy(client) {
			pages.ServeHTTP(w, r)
			return
		}
		for _, hop := range slices.Backward(strings.Split(strings.Join(r.Header.Values("X-Forwarded-For"), ","), ",")) {
			a, err := netip.ParseAddr(strings.TrimSpace(hop))
			if err != nil {
				break
			}
			client = a.Unmap().WithZone("")
			if !isProxy(client) {
				break
			}
		}
		forwarded := r.WithContext(r.Context()) // shallow copy
		forwarded.RemoteAddr = netip.AddrPortFrom(client, remote.Port()).String()
		pages.ServeHTTP(w, forwarded)
	})
}

// LoginCodeFile is the file in a node's data directory that holds a single-use console login code
// and the access token for which it is exchanged. Only the node's user and root can access it, and
// they already have full rights.
const LoginCodeFile = "login"

// CreateLoginCode writes a new code for token to the [LoginCodeFile] in dataDir and returns
// it. Any earlier code becomes invalid.
func CreateLoginCode(dataDir, token string) (code string, err error) {
	code = rand.Text()
	return code, replaceFile(filepath.Join(dataDir, LoginCodeFile), []byte(code+" "+token), 0o600)
}

// redeemLoginCode returns the access token for code and invalidates the code.
func redeemLoginCode(dataDir, code string) (token string, ok bool) {
	path := filepath.Join(dataDir, LoginCodeFile)
	text, err := os.ReadFile(path)
	if err != nil {
		return "", false // there is no pending code
	}
	stored, token, ok := strings.Cut(string(text), " ")
	if !ok || subtle.ConstantTimeCompare([]byte(stored), []byte(code)) != 1 {
		return "", false
	}
	// Of two concurrent requests, only one can remove the file. Remove the link's target, because
	// the nodes of authd dev all link to one file.
	if path, err = filepath.EvalSymlinks(path); err == nil {
		err = os.Remove(path)
	}
	return token, err == nil
}

// validate returns an error if single sign-on is configured but cannot work.
func (c *oidcConfig) validate() error {
	if c.Issuer == "" {
		return nil
	}
	if _, err := c.newProvider(nil); err != nil {
		return fmt.Errorf("%w; until this is fixed, console login requires an access token", err)
	}
	return nil
}

// ReadClientSecret returns the secret in c.ClientSecretFile.
func (c *oidcConfig) ReadClientSecret() (string, error) {
	if err := checkSecretFile("web.oidc.client_secret_file", c.ClientSecretFile); err != nil {
		return "", err
	}
	secret, err := textfile.ReadSecret(c.ClientSecretFile)
	if err != nil {
		return "", fmt.Errorf("web.oidc.client_secret_file: %w", err)
	}
	return secret, nil
}

// newProvider returns the single sign-on provider that c and its client secret file describe.
func (c *oidcConfig) newProvider(issueToken sso.TokenIssuer) (*sso.Provider, error) {
	secret, err := c.ReadClientSecret()
	if err != nil {
		return nil, err
	}
	provider, err := sso.New(sso.Config{
		Issuer:           c.Issuer,
		ClientID:         c.ClientID,
		ClientSecret:     secret,
		RedirectURL:      strings.TrimSuffix(c.ConsoleURL, "/") + "/login/return",
		GroupsClaim:      c.GroupsClaim,
		ExtraOAuthScopes: c.Scopes,
		RoleByGroup:      c.Groups,
		IssueToken:       issueToken,
	})
	if err != nil {
		return nil, fmt.Errorf("web.oidc: %w", err)
	}
	return provider, nil
}
