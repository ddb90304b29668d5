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
func (s *process) startPages(ctx context.Context, to *apiserver.Handler) error {
	c := s.config.Pages
	shared := webui.Config{API: to.InProcessTransport, Logger: s.logger, Now: s.now, Catalog: to.Catalog()}
	config := console.Config{
		Config: shared, DeriveKey: s.node.Keyring.DerivedKey, SessionEnded: to.SessionEnded, EndSession: to.EndSession,
		RedeemLoginCode: func(code string) (string, bool) { return takeLogin(s.config.DataDir, code) },
	}
	if c.Login.Issuer != "" {
		if provider, err := c.Login.open(sso.NewTokenIssuer(to.RootTransport("local"), s.now)); err == nil { // else the log has it: see read
			config.Provider = provider
		}
	}
	staff, err := console.New(config)
	if err != nil {
		return err
	}
	setup, err := setuppage.New(shared)
	if err != nil {
		return err
	}
	handler, err := webui.NewHandler(s.logger, setup, staff)
	if err != nil {
		return err
	}
	s.tasks.Go(func() { s.serveWeb(ctx, to, handler) })
	if len(c.Listen) == 0 {
		return nil
	}
	at := listen.Config{
		Name: "the pages", Addrs: c.Listen.ports(), CertFile: c.CertFile, KeyFile: c.KeyFile, Handler: behindProxies(c.Proxies, handler), Logger: s.logger,
		GetPublicCertificate: s.public.get, GetFallbackCertificate: s.identity.Certificate, LoopbackHostOnly: s.config.Bootstrap.VerificationOff,
	}
	if c.CertFile == s.config.Peer.CertFile {
		at.GetCertificate = s.identity.Certificate // one certificate for both is renewed for both
	}
	if s.hasData {
		at.OnListenRetry = func(why error) { s.late("pages", why) }
	}
	s.pages, err = listen.Open(at)
	if errors.Is(err, syscall.EADDRNOTAVAIL) {
		err = fmt.Errorf("%w: pages.listen must be an address of this machine", err)
	}
	return err
}

// words reads what customers read. An error does not stop the node, because the next release may have other codes than the
// platform's files.
func (s *process) words() (*i18n.Catalog, error) {
	all, err := i18n.Load(s.config.Pages.TranslationsDir)
	if err != nil {
		err = fmt.Errorf("pages.words: %w", err)
	}
	return all, err
}

// behindProxies gives each request the address of who made it. Proxies add the address that they were asked
// from to X-Forwarded-For. So its last part that is no proxy's is true, and whoever asked could write
// anything before that.
func behindProxies(proxies []netip.Prefix, pages http.Handler) http.Handler {
	isProxy := func(a netip.Addr) bool {
		return slices.ContainsFunc(proxies, func(p netip.Prefix) bool { return p.Contains(a) })
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		from, err := netip.ParseAddrPort(r.RemoteAddr)
		client := from.Addr().Unmap()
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
		asked := r.WithContext(r.Context()) // a copy
		asked.RemoteAddr = netip.AddrPortFrom(client, from.Port()).String()
		pages.ServeHTTP(w, asked)
	})
}

// LoginFile, in a node's data directory, has a code that logs in to the node's console once, and the access
// token that the code stands for. Only the node's own user and root can write or read it, and these have all
// rights anyway.
const LoginFile = "login"

// OfferLogin writes a node's [LoginFile]. An earlier code ends.
func CreateLoginCode(dataDir, token string) (code string, err error) {
	code = rand.Text()
	next := filepath.Join(dataDir, LoginFile+".new")
	if err := os.WriteFile(next, []byte(code+" "+token), 0o600); err != nil {
		return "", fmt.Errorf("writing the code for a log-in: %w", err)
	}
	return code, os.Rename(next, filepath.Join(dataDir, LoginFile))
}

// takeLogin gives the access token for a code, once.
func takeLogin(dataDir, code string) (token string, ok bool) {
	path := filepath.Join(dataDir, LoginFile)
	text, err := os.ReadFile(path)
	if err != nil {
		return "", false // no code is offered
	}
	offered, token, ok := strings.Cut(string(text), " ")
	if !ok || subtle.ConstantTimeCompare([]byte(offered), []byte(code)) != 1 {
		return "", false
	}
	// Of two requests with the same code, one removes the file. All nodes of authd dev have a link to the same one.
	if path, err = filepath.EvalSymlinks(path); err == nil {
		err = os.Remove(path)
	}
	return token, err == nil
}
