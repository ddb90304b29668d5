package console

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"strings"
	"time"

	"authd/api"
)

// A loginForm is the data of the login page.
type loginForm struct {
	NextPath    string // where to redirect after login
	ErrorText   string // why the page is shown again, or ""
	HasProvider bool   // login through the identity provider is available
}

// loginRoutes returns the routes that need no session, by pattern.
func (h *Handler) loginRoutes() map[string]http.HandlerFunc {
	routes := map[string]http.HandlerFunc{
		"GET /login":        h.serveLoginForm,
		"POST /login":       h.serveLogin,
		"GET /login/{code}": h.serveLoginCode,
		"POST /logout":      h.serveLogout,
	}
	if h.config.Provider != nil {
		routes["GET /login/account"] = h.serveSSOLogin
		routes["GET /login/return"] = h.serveSSOCallback
	}
	return routes
}

// A loginReason says why the login page is shown. It is the name of a query parameter.
type loginReason string

const (
	reasonExpired          loginReason = "expired"
	reasonEnded            loginReason = "ended"
	reasonCookieRejected   loginReason = "cookie_rejected"
	reasonNoToken          loginReason = "no_token"
	reasonInvalidToken     loginReason = "invalid_token"
	reasonWrongRole        loginReason = "wrong_role"
	reasonUnavailable      loginReason = "unavailable"
	reasonLogoutUnrecorded loginReason = "logout_unrecorded"
)

// loginReasons lists the status and the text of the login page for each reason.
var loginReasons = []struct {
	reason loginReason
	status int
	text   string
}{
	{reasonExpired, http.StatusOK, "Your session has ended, because its access token has expired, was revoked, " +
		"or is not allowed from this address. Sign in again to continue."},
	{reasonEnded, http.StatusOK, "Your session has ended, because you signed out, or signed in over 12 hours " +
		"ago. Sign in again to continue."},
	{reasonCookieRejected, http.StatusOK, "Your browser did not store the session cookie. Open this page over " +
		"HTTPS and allow cookies for it."},
	{reasonNoToken, http.StatusUnprocessableEntity, "Enter an access token."},
	{reasonInvalidToken, http.StatusUnauthorized, "This token is invalid. It may have expired or be restricted " +
		"to other IP addresses."},
	{reasonWrongRole, http.StatusForbidden, "This token cannot use the console. It needs the role admin or staff."},
	{reasonUnavailable, http.StatusServiceUnavailable, "This node cannot verify tokens yet. Try again in a moment."},
	{reasonLogoutUnrecorded, http.StatusServiceUnavailable, "You are signed out in this browser, but the cluster " +
		"is not accepting changes, so a copy of your session cookie would remain valid for up to 12 hours. If " +
		"the cookie may have been copied, revoke your access token."},
}

// loginURL returns the URL of the login page. Both arguments may be empty.
func loginURL(reason loginReason, nextPath string) string {
	query := url.Values{}
	if reason != "" {
		query.Set(string(reason), "1")
	}
	if nextPath != "/" {
		query.Set("next", nextPath)
	}
	return urlWithQuery("/login", query)
}

// serveLoginForm shows the login page, unless the browser has a session that works. After Back, the
// reason in the URL may be out of date.
func (h *Handler) serveLoginForm(w http.ResponseWriter, r *http.Request) {
	form := loginForm{NextPath: safeRedirectPath(r.FormValue("next"))}
	if s, err := h.sessionFromRequest(r); err == nil {
		if _, err := h.config.Client(r, s.token).GetCurrentToken(r.Context()); err == nil {
			http.Redirect(w, r, form.NextPath, http.StatusSeeOther)
			return
		}
	}
	status := http.StatusOK
	for _, row := range loginReasons {
		if r.FormValue(string(row.reason)) != "" {
			status, form.ErrorText = row.status, row.text
			break
		}
	}
	h.renderLogin(w, status, form)
}

func (h *Handler) serveLogout(w http.ResponseWriter, r *http.Request) {
	clearSessionCookie(w, r)
	var reason loginReason
	if h.endSession(r.Context(), sessionCookieValue(r)) != nil {
		reason = reasonLogoutUnrecorded
	}
	http.Redirect(w, r, loginURL(reason, ""), http.StatusSeeOther)
}

// endSession ends the session in a cookie value on all nodes, and logs a failure. A value without a
// valid session is no error.
func (h *Handler) endSession(ctx context.Context, cookie string) error {
	s, err := h.parseSession(cookie)
	if errors.Is(err, errInvalidSession) {
		return nil
	}
	if err == nil {
		err = h.config.EndSession(ctx, s.id, h.config.Now().Add(sessionTTL))
	}
	if err != nil {
		h.config.Logger.Warn("logout not recorded in the cluster; copies of the session cookie stay valid",
			"error", err)
	}
	return err
}

func (h *Handler) renderLogin(w http.ResponseWriter, status int, form loginForm) {
	form.HasProvider = h.config.Provider != nil
	h.render(w, status, "login", nil, form)
}

func (h *Handler) renderLoginError(w http.ResponseWriter, status int, text string) {
	h.renderLogin(w, status, loginForm{NextPath: "/", ErrorText: text})
}

// safeRedirectPath returns next if it is a path within the console, and otherwise "/". That
// prevents open redirects.
func safeRedirectPath(next string) string {
	u, err := url.Parse(next)
	if err != nil || u.Scheme != "" || u.Host != "" {
		return "/"
	}
	// Check the text that the browser gets. Encoding escapes backslashes, which browsers take for
	// slashes, but it can also turn %2F into a slash.
	target := u.RequestURI()
	isLocal := strings.HasPrefix(target, "/") && !strings.HasPrefix(target, "//")
	isLogin := strings.HasPrefix(target, "/login") || strings.HasPrefix(target, "/logout")
	if !isLocal || isLogin {
		return "/"
	}
	return target
}

func (h *Handler) serveLogin(w http.ResponseWriter, r *http.Request) {
	nextPath := safeRedirectPath(r.PostFormValue("next"))
	reject := func(reason loginReason) { http.Redirect(w, r, loginURL(reason, nextPath), http.StatusSeeOther) }
	token := strings.TrimSpace(r.PostFormValue("token"))
	if token == "" {
		reject(reasonNoToken)
		return
	}
	// Token logins are not rate limited. A token has 256 random bits, so guessing is hopeless, and
	// a limit would affect colleagues who share an address.
	t, err := h.config.Client(r, token).GetCurrentToken(r.Context())
	if api.HasCode(err, api.CodeUnauthorized) {
		reject(reasonInvalidToken)
		return
	}
	hasOtherRole := err == nil && t.Role != "admin" && t.Role != "staff"
	if hasOtherRole || api.HasCode(err, api.CodeForbidden) {
		reject(reasonWrongRole)
		return
	}
	if err == nil {
		err = h.startSession(w, r, token, sessionCookieValue(r))
	}
	if err != nil {
		h.config.Logger.Warn("console login failed", "error", err)
		reject(reasonUnavailable)
		return
	}
	next, _ := url.Parse(nextPath) // safeRedirectPath has validated it
	query := next.Query()
	query.Set("signed_in", "1") // lets redirectToLogin detect a dropped cookie
	next.RawQuery = query.Encode()
	http.Redirect(w, r, next.String(), http.StatusSeeOther)
}

// startSession sets a session cookie that holds token. replaced is the value of the browser's
// previous session cookie. If that session is valid, startSession ends it, because the user could
// no longer log out of it.
func (h *Handler) startSession(w http.ResponseWriter, r *http.Request, token, replaced string) error {
	sealed, err := h.sealCookie(sessionKeyPurpose, token, sessionTTL)
	if err != nil {
		return err
	}
	// The login goes on after a failure, because operators need the console without a quorum too.
	_ = h.endSession(r.Context(), replaced)
	c := sessionCookie(r)
	c.Value = sealed
	c.MaxAge = int(sessionTTL / time.Second)
	http.SetCookie(w, &c)
	return nil
}

func clearSessionCookie(w http.ResponseWriter, r *http.Request) {
	c := sessionCookie(r)
	c.MaxAge = -1
	http.SetCookie(w, &c)
}

// serveLoginCode logs in with the single-use URL that "authd dev" prints. It responds with a page
// instead of a redirect, because the browser would not send the new SameSite cookie on a redirect
// that began on another site.
func (h *Handler) serveLoginCode(w http.ResponseWriter, r *http.Request) {
	if h.config.RedeemLoginCode == nil || !clientNetworkPrefix(r.RemoteAddr).Addr().IsLoopback() {
		http.NotFound(w, r)
		return
	}
	token, ok := h.config.RedeemLoginCode(r.PathValue("code"))
	if ok {
		ok = h.startSession(w, r, token, sessionCookieValue(r)) == nil
	}
	if _, err := h.sessionFromRequest(r); !ok && errors.Is(err, errInvalidSession) {
		h.renderLoginError(w, http.StatusOK,
			"This sign-in link was already used, and it works only once. Sign in with a token.")
		return
	}
	h.renderPostLoginRedirect(w, "/")
}

// renderPostLoginRedirect renders a page that immediately refreshes to next.
func (h *Handler) renderPostLoginRedirect(w http.ResponseWriter, next string) {
	w.Header().Set("Refresh", "0; url="+next)
	h.render(w, http.StatusOK, "signed-in", nil, nil)
}
