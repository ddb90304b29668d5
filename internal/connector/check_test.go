package connector

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sesv2"

	"authd/api"
)

// sesAccount is an account at SES before the connector works there.
type sesAccount struct {
	*testing.T
	denied     string // a right that the access key lacks
	sandbox    bool
	identities int
	last       time.Time
	early      int
	busy       int // so many calls are refused first, because of other programs
	changed    []string
}

func (f *sesAccount) RoundTrip(r *http.Request) (*http.Response, error) {
	right := map[string]string{
		"POST /v2/email/identities": "CreateEmailIdentity", "POST /v2/email/list-identities": "ListEmailIdentities", "GET /v2/email/account": "GetAccount",
		"PUT /v2/email/identities/" + nobodys + "/dkim/signing": "PutEmailIdentityDkimSigningAttributes",
		"PUT /v2/email/identities/" + nobodys + "/mail-from":    "PutEmailIdentityMailFromAttributes",
	}[r.Method+" "+r.URL.Path]
	w := httptest.NewRecorder()
	w.Header().Set("Content-Type", "application/json")
	refuse := func(status int, kind, why string) {
		w.Header().Set("X-Amzn-ErrorType", kind)
		w.WriteHeader(status)
		_ = json.NewEncoder(w).Encode(map[string]string{"message": why})
	}
	early := time.Since(f.last) < time.Second
	f.last = time.Now()
	switch {
	case right == "":
		f.Errorf("SES has no call %s %s", r.Method, r.URL)
	case f.busy > 0:
		f.busy--
		refuse(http.StatusTooManyRequests, "TooManyRequestsException", "Rate exceeded")
	case early:
		f.early++
		refuse(http.StatusTooManyRequests, "TooManyRequestsException", "Rate exceeded")
	case right == f.denied:
		refuse(http.StatusForbidden, "AccessDeniedException", "User is not authorized to perform: ses:"+right)
	case right == "GetAccount":
		_ = json.NewEncoder(w).Encode(map[string]any{"ProductionAccessEnabled": !f.sandbox, "SendingEnabled": true})
	case right == "ListEmailIdentities":
		page := map[string]any{"EmailIdentities": make([]struct{}, min(f.identities, sesPage))}
		if f.identities -= sesPage; f.identities > 0 {
			page["NextToken"] = "more"
		}
		_ = json.NewEncoder(w).Encode(page)
	case r.Method == http.MethodPost:
		refuse(http.StatusBadRequest, "BadRequestException", "bad selector")
	default:
		refuse(http.StatusNotFound, "NotFoundException", "no such identity")
	}
	if w.Code == http.StatusOK && !strings.HasPrefix(right, "Get") && !strings.HasPrefix(right, "List") {
		f.changed = append(f.changed, right)
	}
	return w.Result(), nil
}

func TestCheckSaysWhatIsMissingAtSES(t *testing.T) {
	for name, c := range map[string]struct {
		account sesAccount
		want    []string // a part of each trouble
		says    string
	}{
		"all is well":      {sesAccount{identities: 2500, busy: 2}, nil, "2500 of 10000 identities in eu-central-1"},
		"no right to make": {sesAccount{denied: "CreateEmailIdentity"}, []string{"lacks a right: User is not authorized to perform: ses:CreateEmailIdentity"}, "0 of"},
		"no right to set bounce hosts": {
			sesAccount{denied: "PutEmailIdentityMailFromAttributes"}, []string{"ses:PutEmailIdentityMailFromAttributes"}, "0 of",
		},
		"no right to count": {sesAccount{denied: "ListEmailIdentities"}, []string{"ses:ListEmailIdentities"}, ""},
		"a sandbox":         {sesAccount{sandbox: true}, []string{"only to addresses that were confirmed"}, "0 of"},
		"no room":           {sesAccount{identities: 10_000}, []string{"no room for more domains"}, "10000 of 10000"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c.account.T = t
				s := &ses{client: sesv2.New(sesv2.Options{
					Region: "eu-central-1", HTTPClient: httpClient{&c.account}, Retryer: aws.NopRetryer{},
					Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
						return aws.Credentials{AccessKeyID: "AKID", SecretAccessKey: "secret"}, nil
					}),
				})}
				var said strings.Builder
				wrong := s.missing(t.Context(), &accountConfig{Name: "ses", Region: "eu-central-1", BounceHost: true}, &said)
				if !slices.EqualFunc(wrong, c.want, func(err error, part string) bool { return strings.Contains(err.Error(), part) }) || !strings.Contains(said.String(), c.says) {
					t.Errorf("it says %q, and wrong is %v, want %q", said.String(), wrong, c.want)
				}
				if c.account.early > 0 || len(c.account.changed) > 0 {
					t.Errorf("%d calls came too early, and these may have changed something: %v", c.account.early, c.account.changed)
				}
			})
		})
	}
}

func TestCheckNamesDomainsWhoseKeysAVendorCannotTake(t *testing.T) {
	feed := func(keys ...api.SigningSelector) []api.FromDomainKeys {
		for i := range keys {
			keys[i].Domain = customer
		}
		return []api.FromDomainKeys{{From: customer, Selectors: append(keys, api.SigningSelector{Selector: "p.1", Domain: "platform.example", Algorithm: "ed25519"})}}
	}
	plain, dotted, other := api.SigningSelector{Selector: "k1", Algorithm: "rsa"}, api.SigningSelector{Selector: "k1.eu", Algorithm: "rsa"}, api.SigningSelector{Selector: "k2", Algorithm: "ed25519"}
	for _, c := range []struct {
		format string
		feed   []api.FromDomainKeys
		want   string // a part; empty: all is well
	}{
		{"ses", feed(plain), ""}, {"ses", feed(other, plain), ""}, {"ses", feed(plain, other), ""}, {"ses", feed(), ""}, {"mailgun", feed(dotted), ""},
		{"ses", feed(dotted), "authd rotate customer.example"}, {"ses", feed(other), "rsa2048"}, {"mailgun", feed(other), "rsa2048"},
	} {
		wrong := untakenKeys(c.format, c.feed)
		if len(wrong) > 1 || (len(wrong) == 0) != (c.want == "") || len(wrong) == 1 && !strings.Contains(wrong[0].Error(), c.want) {
			t.Errorf("%s, %+v: %v, want %q", c.format, c.feed, wrong, c.want)
		}
	}
}
