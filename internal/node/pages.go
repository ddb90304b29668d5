package node

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"authd/internal/apiserver"
	"authd/internal/apiserver/listen"
	"authd/internal/console"
	"authd/internal/i18n"
	"authd/internal/setuppage"
	"authd/internal/sso"
	"authd/internal/webui"
)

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
		issuer := sso.NewTokenIssuer(apiHandler.RootTransport("local"), p.node.Now)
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
	return code, writeAndRename(filepath.Join(dataDir, LoginCodeFile), []byte(code+" "+token), 0o600)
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
