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

	"authd/internal/apiserver"
	"authd/internal/apiserver/listen"
	"authd/internal/console"
	"authd/internal/i18n"
	"authd/internal/setuppage"
	"authd/internal/sso"
	"authd/internal/webui"
)

// startPages serves HTML, where the configuration says so, and at port 443.
func (p *process) startPages(ctx context.Context, apiHandler *apiserver.Handler) error {
	c := p.config.Pages
	shared := webui.Config{API: apiHandler.InProcessTransport, Logger: p.logger, Now: p.now, Catalog: apiHandler.Catalog()}
	config := console.Config{
		Config: shared, DeriveKey: p.node.Keyring.DerivedKey, SessionEnded: apiHandler.SessionEnded, EndSession: apiHandler.EndSession,
		RedeemLoginCode: func(code string) (string, bool) { return redeemLoginCode(p.config.DataDir, code) },
	}
	if c.Login.Issuer != "" {
		if provider, err := c.Login.newProvider(sso.NewTokenIssuer(apiHandler.RootTransport("local"), p.now)); err == nil { // else the log has it: see read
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
	p.tasks.Go(func() { p.serveHTTPS(ctx, apiHandler, handler) })
	if len(c.Listen) == 0 {
		return nil
	}
	listenConfig := listen.Config{
		Name: "the pages", Addrs: c.Listen.addrPorts(), CertFile: c.CertFile, KeyFile: c.KeyFile, Handler: trustProxies(c.Proxies, handler), Logger: p.logger,
		GetPublicCertificate: p.publicCert.forHost, GetFallbackCertificate: p.identity.Certificate, LoopbackHostOnly: p.config.Bootstrap.VerificationOff,
	}
	if c.CertFile == p.config.Peer.CertFile {
		listenConfig.GetCertificate = p.identity.Certificate // one certificate for both is renewed for both
	}
	if p.hasData {
		listenConfig.OnListenRetry = func(err error) { p.reportListenError("pages", err) }
	}
	p.pages, err = listen.Open(listenConfig)
	if errors.Is(err, syscall.EADDRNOTAVAIL) {
		err = fmt.Errorf("%w: pages.listen must be an address of this machine", err)
	}
	return err
}

// words reads what customers read. An error does not stop the node, because the next release may have other codes than the
// platform's files.
func (p *process) loadCatalog() (*i18n.Catalog, error) {
	catalog, err := i18n.Load(p.config.Pages.TranslationsDir)
	if err != nil {
		err = fmt.Errorf("pages.words: %w", err)
	}
	return catalog, err
}

// behindProxies gives each request the address of who made it. Proxies add the address that they were asked
// from to X-Forwarded-For. So its last part that is no proxy's is true, and whoever asked could write
// anything before that.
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
			if client = a.Unmap().WithZone(""); !isProxy(client) {
				break
			}
		}
		forwarded := r.WithContext(r.Context()) // a copy
		forwarded.RemoteAddr = netip.AddrPortFrom(client, remote.Port()).String()
		pages.ServeHTTP(w, forwarded)
	})
}

// LoginFile, in a node's data directory, has a code that logs in to the node's console once, and the access
// token that the code stands for. Only the node's own user and root can write or read it, and these have all
// rights anyway.
const LoginFile = "login"

// OfferLogin writes a node's [LoginFile]. An earlier code ends.
func CreateLoginCode(dataDir, token string) (code string, err error) {
	code = rand.Text()
	tmp := filepath.Join(dataDir, LoginFile+".new")
	if err := os.WriteFile(tmp, []byte(code+" "+token), 0o600); err != nil {
		return "", fmt.Errorf("writing the code for a log-in: %w", err)
	}
	return code, os.Rename(tmp, filepath.Join(dataDir, LoginFile))
}

// takeLogin gives the access token for a code, once.
func redeemLoginCode(dataDir, code string) (token string, ok bool) {
	path := filepath.Join(dataDir, LoginFile)
	text, err := os.ReadFile(path)
	if err != nil {
		return "", false // no code is offered
	}
	stored, token, ok := strings.Cut(string(text), " ")
	if !ok || subtle.ConstantTimeCompare([]byte(stored), []byte(code)) != 1 {
		return "", false
	}
	// Of two requests with the same code, one removes the file. All nodes of authd dev have a link to the same one.
	if path, err = filepath.EvalSymlinks(path); err == nil {
		err = os.Remove(path)
	}
	return token, err == nil
}
