package main

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sesv2"
	"github.com/aws/aws-sdk-go-v2/service/sesv2/types"

	"authd/api"
)

const (
	ownerTag         = "authd-signer"  // its value is the name of the signer that created the identity
	callInterval     = time.Second     // SES's quota for everything but sending
	settleTime       = 5 * time.Minute // after an upload, the status may still be that of the old key
	reconcileTimeout = time.Minute
)

// errNoReturnPath means that authd names no MAIL FROM domain, as for an hour after a move to another
// pool. The feed does not announce the end of that.
var errNoReturnPath = errors.New("authd has no bounce host for the domain at present")

// isRefusal reports whether err is a response of SES that waiting does not change, as for a key of
// 4,096 bits or a missing permission.
func isRefusal(err error) bool {
	var response interface {
		error
		HTTPStatusCode() int
	}
	if !errors.As(err, &response) {
		return false
	}
	return response.HTTPStatusCode() == http.StatusBadRequest || response.HTTPStatusCode() == http.StatusForbidden
}

type identity = sesv2.GetEmailIdentityOutput

// reconcile brings d's identity closer to what authd wants, and returns what is still missing. It
// clears d.PendingSince once SES signs with the wanted key, or with none if none is wanted.
func (s *signer) reconcile(ctx context.Context, d *domain) error {
	ctx, cancel := context.WithTimeout(ctx, reconcileTimeout)
	defer cancel()
	id, err := s.ses.GetEmailIdentity(ctx, &sesv2.GetEmailIdentityInput{EmailIdentity: &d.Name})
	if _, isMissing := errors.AsType[*types.NotFoundException](err); err != nil && !isMissing {
		return err
	}
	isOwn := id != nil && slices.ContainsFunc(id.Tags, func(tag types.Tag) bool {
		return aws.ToString(tag.Key) == ownerTag && aws.ToString(tag.Value) == s.name
	})
	switch {
	case !isOwn && d.Want == "":
		d.PendingSince = time.Time{}
		return nil
	case !isOwn && id != nil:
		d.PendingSince = time.Time{}
		return errors.New("this signer did not create the identity, and leaves it alone")
	case d.Want == "":
		if err := s.ses.setSigning(ctx, d.Name, id, false); err != nil {
			return err
		}
		d.PendingSince = time.Time{}
		return s.ses.setMailFrom(ctx, d.Name, id, "") // SPF alone would pass DMARC
	}

	bounceHost, err := s.installKey(ctx, d, id)
	if err != nil {
		return err
	}
	if err := s.ses.setSigning(ctx, d.Name, id, true); err != nil {
		return err
	}
	d.PendingSince = time.Time{}
	if bounceHost == "" {
		// A host that is already set stays. Its cached SPF record lists SES, and mail may depend on it
		// while the key changes. If it stops resolving, SES uses its own.
		return errNoReturnPath
	}
	return s.ses.setMailFrom(ctx, d.Name, id, bounceHost)
}

// installKey uploads the wanted key if needed, and creates the identity if id is nil. It succeeds
// only once SES has verified that key.
func (s *signer) installKey(ctx context.Context, d *domain, id *identity) (bounceHost string, err error) {
	doc, err := s.authd.GetSigningKeys(ctx, "", d.Name)
	if err != nil {
		return "", err
	}
	i := slices.IndexFunc(doc.Selectors, func(k api.SigningKey) bool { return k.Fingerprint == d.Want })
	if i < 0 {
		return "", errors.New("the node's key differs from the feed's")
	}
	key := doc.Selectors[i]

	// Each upload may interrupt signing. But after FAILED, only an upload makes SES check again.
	dkim := dkimOf(id)
	hasSelector := len(dkim.Tokens) == 0 || dkim.Tokens[0] == key.Selector
	hasKey := hasSelector && dkim.SigningAttributesOrigin == types.DkimSigningAttributesOriginExternal
	switch {
	case d.Uploaded == d.Want && time.Since(d.UploadedAt) < settleTime:
	case d.Uploaded != d.Want || !hasKey || dkim.Status == types.DkimStatusFailed:
		d.Uploaded = "" // the upload may succeed although its response is lost
		if err := s.save(d); err != nil {
			return "", err
		}
		if err := s.upload(ctx, id, key); err != nil {
			return "", err
		}
		d.Uploaded = d.Want
		d.UploadedAt = time.Now()
		d.IsUrgent = false
	case dkim.Status != types.DkimStatusSuccess || !id.VerifiedForSendingStatus:
		return "", fmt.Errorf("SES has not verified key %s: its status is %s", key.Selector, dkim.Status)
	default:
		return doc.ReturnPathDomain, nil
	}
	return "", fmt.Errorf("key %s was just uploaded", key.Selector)
}

func (s *signer) upload(ctx context.Context, id *identity, key api.SigningKey) (err error) {
	block, _ := pem.Decode([]byte(key.PrivateKey))
	if block == nil {
		return errors.New("the token may not fetch private keys")
	}
	attributes := &types.DkimSigningAttributes{
		DomainSigningSelector:   &key.Selector,
		DomainSigningPrivateKey: new(base64.StdEncoding.EncodeToString(block.Bytes)),
	}
	if id == nil {
		_, err = s.ses.CreateEmailIdentity(ctx, &sesv2.CreateEmailIdentityInput{
			EmailIdentity:         &key.Domain,
			DkimSigningAttributes: attributes,
			Tags:                  []types.Tag{{Key: new(ownerTag), Value: &s.name}},
		})
		return err
	}
	_, err = s.ses.PutEmailIdentityDkimSigningAttributes(ctx, &sesv2.PutEmailIdentityDkimSigningAttributesInput{
		EmailIdentity:           &key.Domain,
		SigningAttributes:       attributes,
		SigningAttributesOrigin: types.DkimSigningAttributesOriginExternal,
	})
	return err
}

func dkimOf(id *identity) types.DkimAttributes {
	if id == nil || id.DkimAttributes == nil {
		return types.DkimAttributes{}
	}
	return *id.DkimAttributes
}

// An account is an SES account in one region.
type account struct{ *sesv2.Client }

func newAccount(c aws.Config) *account {
	return &account{sesv2.NewFromConfig(c, func(o *sesv2.Options) { o.HTTPClient = pacedClient{o.HTTPClient} })}
}

// A pacedClient keeps the calls of one goroutine within SES's quota, including the SDK's retries.
type pacedClient struct{ next aws.HTTPClient }

func (c pacedClient) Do(req *http.Request) (*http.Response, error) {
	time.Sleep(callInterval)
	return c.next.Do(req)
}

func (a *account) listDomains(ctx context.Context) (names []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, reconcileTimeout)
	defer cancel()
	pages := sesv2.NewListEmailIdentitiesPaginator(a, &sesv2.ListEmailIdentitiesInput{PageSize: aws.Int32(1000)})
	for pages.HasMorePages() {
		page, err := pages.NextPage(ctx)
		if err != nil {
			return nil, err
		}
		for _, id := range page.EmailIdentities {
			if id.IdentityType == types.IdentityTypeDomain {
				names = append(names, aws.ToString(id.IdentityName))
			}
		}
	}
	return names, nil
}

func (a *account) setSigning(ctx context.Context, name string, id *identity, enabled bool) error {
	if dkimOf(id).SigningEnabled == enabled {
		return nil
	}
	in := &sesv2.PutEmailIdentityDkimAttributesInput{EmailIdentity: &name, SigningEnabled: enabled}
	_, err := a.PutEmailIdentityDkimAttributes(ctx, in)
	return err
}

// setMailFrom sets the MAIL FROM domain to host. SES accepts only a subdomain of the identity, so
// any other host selects SES's own.
func (a *account) setMailFrom(ctx context.Context, name string, id *identity, host string) error {
	in := &sesv2.PutEmailIdentityMailFromAttributesInput{
		EmailIdentity:       &name,
		BehaviorOnMxFailure: types.BehaviorOnMxFailureUseDefaultValue,
	}
	if strings.HasSuffix(host, "."+name) {
		in.MailFromDomain = &host
	}
	current := cmp.Or(id.MailFromAttributes, &types.MailFromAttributes{})
	isSet := aws.ToString(current.MailFromDomain) == aws.ToString(in.MailFromDomain)
	hasFailed := current.MailFromDomainStatus == types.MailFromDomainStatusFailed
	if isSet && !hasFailed { // after a failure, SES looks at DNS only if the host is set again
		return nil
	}
	_, err := a.PutEmailIdentityMailFromAttributes(ctx, in)
	if err == nil && isSet {
		err = fmt.Errorf("SES has not found its MX record, and no other, at %s", host)
	}
	return err
}
