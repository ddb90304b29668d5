package apiserver_test

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/console"
	"authd/internal/sso"
)

// elsewhere is a provider at which Ada and Eve have accounts. Only Ada may use the console.
type elsewhere struct {
	grant sso.TokenIssuer
	down  bool
	who   string // logs in there
}

func (e *elsewhere) BeginLogin(context.Context) (address, keep string, err error) {
	if e.down {
		return "", "", errors.New("no route to host")
	}
	return "/login/return?code=" + e.who, "what the browser keeps", nil
}

func (e *elsewhere) FinishLogin(ctx context.Context, keep string, answer url.Values) (string, error) {
	if keep != "what the browser keeps" || answer.Get("code") != "ada" {
		return "", &api.Problem{Status: http.StatusForbidden, Code: api.CodeForbidden, Detail: "You are in no group that may use this console."}
	}
	return e.grant(ctx, "ada@acme.test", "support")
}

func TestPeopleLogInWithTheirAccounts(t *testing.T) {
	h := newHouse(t)
	h.AddDelegatedDomain("acme", "send.initech.example")
	now := func() time.Time { return h.Now }
	there := &elsewhere{grant: sso.NewTokenIssuer(h.Handler.RootTransport("local"), now)}
	desk := newDeskWith(h, func(c *console.Config) { c.Provider = there })
	if p := desk.open("GET", "/login/return?code=ada", nil); p.status != http.StatusForbidden || !strings.Contains(p.text, "did not begin in this browser") {
		t.Errorf("back without a beginning: %d: %s", p.status, p.text)
	}
	there.who = "eve"
	if p := desk.open("GET", "/login/account", nil); p.status != http.StatusForbidden || !strings.Contains(p.text, "no group") {
		t.Errorf("somebody who may not log in: %d: %s", p.status, p.text)
	}
	there.who = "ada"
	if p := desk.open("GET", "/login", nil); !strings.Contains(p.text, "Sign in with your account") {
		t.Errorf("the log-in page: %s", p.text)
	}
	desk.open("GET", "/login/account?next=/domains", nil)
	p := desk.open("GET", "/domains", nil)
	if !strings.Contains(p.source, "ada@acme.test, by their account, may look, check DNS and make set-up links") {
		t.Errorf("after the log-in: %d: %s", p.status, p.text)
	}
	tokens := func() (list []string) {
		for _, one := range servertest.Decode[api.TokenList](h, h.MustDo(http.StatusOK, "GET", "/v1/tokens", "")).Items {
			if strings.HasPrefix(one.Note, "ada@") {
				list = append(list, one.ID)
			}
		}
		return list
	}
	before := tokens()
	h.AdvanceTime(13 * time.Hour)
	if p := desk.open("GET", "/domains", nil); !strings.Contains(p.text, "Sign in") {
		t.Errorf("the next day: %s", p.text)
	}
	desk.open("GET", "/login/account", nil)
	if after := tokens(); len(before) != 1 || len(after) != 1 || before[0] == after[0] {
		t.Errorf("tokens %v, and %v the next day", before, after)
	}
	there.down = true
	if p := desk.open("GET", "/login/account", nil); p.status != http.StatusBadGateway || !strings.Contains(p.text, "sign in with a token") {
		t.Errorf("without the provider: %d: %s", p.status, p.text)
	}
}
