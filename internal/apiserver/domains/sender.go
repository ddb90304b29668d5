package domains

import (
	"cmp"
	"context"
	"net/http"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/zone"
)

const (
	// senderCacheControl lets an answer be reused briefly, and for a day while no node responds
	// (RFC 9111, RFC 5861).
	senderCacheControl = "private, max-age=20, stale-if-error=86400"
	// maxAgeWithoutWaiting is the age of a node's data up to which it answers at once.
	maxAgeWithoutWaiting = 5 * time.Second
	// catchUpTimeout is how long a node with older data waits for the leader before it answers.
	catchUpTimeout = 200 * time.Millisecond
	// maxLocalPartLen is the limit of RFC 5321, section 4.5.3.1.1, in bytes.
	maxLocalPartLen = 64
)

// A senderHandler tells applications how to send a message.
type senderHandler struct {
	replica Replica
	now     func() time.Time
}

func (h *senderHandler) Register(routes *request.Routes) {
	request.Register(routes, huma.Operation{
		OperationID: "get-sender", Method: http.MethodGet, Path: "/v1/tenants/{tenant}/senders/{address}", Tags: []string{request.TagCustomers},
		Summary: "Find out how to send a message from an address",
		Description: "Call this before each message. Any node responds from memory, even without a quorum. Reuse the response for 20 " +
			"seconds, less its `Age`. If no node responds, keep using it for a day, and defer the message if you have none.",
	}, request.AccessRead|request.AccessApp, h.getSender)
}

type senderInput struct {
	Tenant  string `path:"tenant" maxLength:"63" example:"acme"`
	Address string `path:"address" maxLength:"320" example:"help@customer.example" doc:"The From address, without a name or angle brackets."`
	Pool    string `query:"pool" maxLength:"63" doc:"Consider only the tenant's domains in this pool."`
	Name    string `query:"name" maxLength:"200" example:"Jane" doc:"The author's name, for display_name. It defaults to the address's local part."`
}

type senderOutput struct {
	CacheControl string `header:"Cache-Control"`
	Age          int64  `header:"Age" doc:"Seconds since this node was last known to have all changes."`
	Body         api.Sender
}

func (h *senderHandler) getSender(ctx context.Context, in *senderInput) (*senderOutput, error) {
	localPart, from, err := parseSenderAddress(in.Address)
	if err != nil {
		return nil, err
	}
	st, age := h.stateAndAge(ctx)
	tenant, ok := st.Accounts().Tenant(in.Tenant)
	if !ok {
		return nil, request.NotFound("tenant", "tenant %q not found", request.TruncateInput(in.Tenant))
	}
	if _, ok := st.PlatformConfig().Pool(in.Pool); in.Pool != "" && !ok {
		return nil, request.NotFound("pool", "pool %q not found", request.TruncateInput(in.Pool))
	}

	s := decideSending(st, state.SendQuery{Tenant: tenant.ID, From: from, Pool: in.Pool}, h.now())
	out := &senderOutput{CacheControl: senderCacheControl, Age: int64(age.Seconds()), Body: api.Sender{Sending: s.view()}}
	address := localPart + "@" + from.Host()
	switch s.Action {
	case state.ActionSend:
		out.Body.From = &address
	case state.ActionFallback:
		out.Body.From = new(s.FallbackAddress)
		author := cmp.Or(sanitizeDisplayName(in.Name), sanitizeDisplayName(localPart))
		out.Body.DisplayName = new(author + " via " + cmp.Or(sanitizeDisplayName(tenant.Name), tenant.ID))
		if s.OwnsAddress() {
			out.Body.ReplyTo = &address
		}
	}
	return out, nil
}

// stateAndAge returns the node's state, and an upper bound on how far it lags behind the leader's.
func (h *senderHandler) stateAndAge(ctx context.Context) (state.State, time.Duration) {
	canceled, cancel := context.WithCancel(context.Background())
	cancel()
	age := time.Since(h.replica.LastCaughtUp(canceled))
	if age > maxAgeWithoutWaiting && h.replica.Leader() != "" {
		// The node may only have been idle, because it asks the leader on demand.
		ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
		defer cancel()
		age = time.Since(h.replica.LastCaughtUp(ctx))
	}
	st := h.replica.State()
	sinceLastChange := h.now().Sub(request.UnixTime(st.Time()))
	return st, max(0, min(age, sinceLastChange))
}

// parseSenderAddress splits an address whose local part is a dot-atom (RFC 5322, section 3.4.1, and
// RFC 6532). It rejects other forms, because the application copies the address into a header,
// where a receiver must find the same domain.
func parseSenderAddress(address string) (localPart string, domain zone.Name, err error) {
	localPart, host, ok := strings.Cut(address, "@")
	if !ok || !isDotAtom(localPart) || len(localPart) > maxLocalPartLen {
		return "", "", request.InvalidField("address", "%q is not a plain email address, such as help@customer.example", request.TruncateInput(address))
	}
	domain, err = zone.ParseMailDomain(host)
	if err != nil {
		return "", "", request.InvalidField("address", "%q has an invalid domain: %s", request.TruncateInput(address), err)
	}
	return localPart, domain, nil
}

// isDotAtom reports whether s is a dot-atom without an encoded word, which some parsers would
// decode.
func isDotAtom(s string) bool {
	isInvalid := func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !unicode.IsMark(r) && !strings.ContainsRune("!#$%&'*+-/=?^_`{|}~", r)
	}
	for atom := range strings.SplitSeq(s, ".") {
		if atom == "" || strings.ContainsFunc(atom, isInvalid) {
			return false
		}
	}
	return !strings.Contains(s, "=?")
}

// sanitizeDisplayName returns name without the characters that could end a header or a quoted
// string, begin an encoded word, or make the name look like an address.
func sanitizeDisplayName(name string) string {
	isSeparator := func(r rune) bool {
		return !unicode.IsPrint(r) || r == utf8.RuneError || strings.ContainsRune(` "\<>@=`, r)
	}
	return strings.Join(strings.FieldsFunc(name, isSeparator), " ")
}
