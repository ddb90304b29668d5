package vendortest

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sesv2"
	"github.com/aws/aws-sdk-go-v2/service/sesv2/types"
)

// newSESClient returns a client of the AWS SDK that sends signed requests to s.
func newSESClient(t *testing.T, s *SES, secret string) *sesv2.Client {
	t.Helper()
	server := httptest.NewServer(s)
	t.Cleanup(server.Close)
	return sesv2.New(sesv2.Options{
		Region: "eu-central-1", BaseEndpoint: aws.String(server.URL), RetryMaxAttempts: 1,
		Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			return aws.Credentials{AccessKeyID: "AKIDEXAMPLE", SecretAccessKey: secret}, nil
		}),
	})
}

// newSESKey returns a new key in the format that SES requires, and the text of its record.
func newSESKey(t *testing.T, selector string) (*types.DkimSigningAttributes, string) {
	t.Helper()
	private, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	der := base64.StdEncoding.EncodeToString(x509.MarshalPKCS1PrivateKey(private))
	return &types.DkimSigningAttributes{DomainSigningSelector: &selector, DomainSigningPrivateKey: &der}, "p=" + (&dkimKey{private: private}).publicKey()
}

func awsErrorCode(err error) string {
	var apiErr interface {
		error
		ErrorCode() string
	}
	if errors.As(err, &apiErr) {
		return apiErr.ErrorCode()
	}
	return ""
}

func TestSESSignsOnlyWhileRecordIsVerified(t *testing.T) {
	clk := newFakeClock()
	txt := fakeDNS{}
	ctx := t.Context()
	s := NewSES("AKIDEXAMPLE", "secret", "eu-central-1", txt.lookup)
	s.Now, s.MinRequestInterval = clk.now, 0
	c := newSESClient(t, s, "secret")
	status := func() types.DkimStatus {
		t.Helper()
		clk.advance(time.Minute)
		got, err := c.GetEmailIdentity(ctx, &sesv2.GetEmailIdentityInput{EmailIdentity: aws.String("shop.test")})
		if err != nil {
			t.Fatal(err)
		}
		return got.DkimAttributes.Status
	}
	hasSignature := func() bool {
		t.Helper()
		sent, err := s.Send("news.shop.test", []byte(testMessage))
		if err != nil {
			t.Fatal(err)
		}
		return strings.Contains(string(sent), "DKIM-Signature")
	}

	first, record := newSESKey(t, "a1")
	_, err := c.CreateEmailIdentity(ctx, &sesv2.CreateEmailIdentityInput{
		EmailIdentity: aws.String("shop.test"), DkimSigningAttributes: first, Tags: []types.Tag{{Key: aws.String("by"), Value: aws.String("test")}}})
	if err != nil {
		t.Fatal(err)
	}
	if got := status(); got != types.DkimStatusPending {
		t.Errorf("status without a record = %s, want PENDING", got)
	}
	if _, err := s.Send("shop.test", []byte(testMessage)); err == nil {
		t.Error("Send for an unverified identity succeeded, want an error")
	}
	txt["a1._domainkey.shop.test"] = []string{record}
	if got := status(); got != types.DkimStatusSuccess {
		t.Errorf("status with the record = %s, want SUCCESS", got)
	}
	if got := sendAndVerify(t, s, "shop.test", txt.lookup); got != "a1" || !hasSignature() {
		t.Errorf("selector = %s, want a1 for both the domain and its subdomain", got)
	}

	second, record := newSESKey(t, "a2")
	txt["a2._domainkey.shop.test"] = []string{record}
	if _, err := c.PutEmailIdentityDkimSigningAttributes(ctx, &sesv2.PutEmailIdentityDkimSigningAttributesInput{
		EmailIdentity: aws.String("shop.test"), SigningAttributesOrigin: types.DkimSigningAttributesOriginExternal, SigningAttributes: second}); err != nil {
		t.Fatal(err)
	}
	if hasSignature() {
		t.Error("mail is signed before the new key's record was checked, want it unsigned")
	}
	status()
	if sendAndVerify(t, s, "shop.test", txt.lookup) != "a2" {
		t.Error("mail is not signed with the new key, want selector a2")
	}

	delete(txt, "a2._domainkey.shop.test")
	if got := status(); got != types.DkimStatusTemporaryFailure || hasSignature() {
		t.Errorf("status after the record was deleted = %s, want TEMPORARY_FAILURE and unsigned mail", got)
	}
	clk.advance(sesVerificationTimeout)
	if got := status(); got != types.DkimStatusFailed {
		t.Errorf("status after three days = %s, want FAILED", got)
	}
}

func TestSESRejectsInvalidRequests(t *testing.T) {
	clk, ctx := newFakeClock(), t.Context()
	s := NewSES("AKIDEXAMPLE", "secret", "eu-central-1", fakeDNS{}.lookup)
	s.Now = clk.now
	c := newSESClient(t, s, "secret")
	name := aws.String("shop.test")
	create := func() error {
		_, err := c.CreateEmailIdentity(ctx, &sesv2.CreateEmailIdentityInput{EmailIdentity: name})
		return err
	}
	bad, _ := newSESKey(t, "a.b")
	for i, step := range []struct {
		do   func() error
		want string
	}{
		{create, ""},
		{create, "AlreadyExistsException"},
		{func() error {
			_, err := c.PutEmailIdentityDkimSigningAttributes(ctx, &sesv2.PutEmailIdentityDkimSigningAttributesInput{
				EmailIdentity: name, SigningAttributesOrigin: types.DkimSigningAttributesOriginExternal, SigningAttributes: bad})
			return err
		}, "BadRequestException"},
		{func() error {
			_, err := c.PutEmailIdentityMailFromAttributes(ctx, &sesv2.PutEmailIdentityMailFromAttributesInput{EmailIdentity: name, MailFromDomain: aws.String("b.other.test")})
			return err
		}, "BadRequestException"},
		{func() error {
			_, err := c.TagResource(ctx, &sesv2.TagResourceInput{
				ResourceArn: aws.String("arn:aws:ses:eu-central-1:123456789012:identity/shop.test"), Tags: []types.Tag{{Key: aws.String("a"), Value: aws.String("b")}}})
			return err
		}, ""},
		{func() error {
			got, err := c.ListEmailIdentities(ctx, &sesv2.ListEmailIdentitiesInput{PageSize: aws.Int32(1000)})
			if err == nil && len(got.EmailIdentities) != 1 {
				t.Errorf("listed %d identities, want 1", len(got.EmailIdentities))
			}
			return err
		}, ""},
		{func() error {
			_, err := c.GetEmailIdentity(ctx, &sesv2.GetEmailIdentityInput{EmailIdentity: aws.String("new.test")})
			return err
		}, "NotFoundException"},
		{func() error {
			_, err := newSESClient(t, s, "wrong").GetAccount(ctx, &sesv2.GetAccountInput{})
			return err
		}, "InvalidSignatureException"},
	} {
		clk.advance(time.Second)
		if err := step.do(); awsErrorCode(err) != step.want || (err != nil) != (step.want != "") {
			t.Errorf("step %d: error = %v, want code %q", i+1, err, step.want)
		}
	}
	clk.advance(time.Second)
	for _, want := range []string{"", "TooManyRequestsException"} {
		if _, err := c.GetAccount(ctx, &sesv2.GetAccountInput{}); awsErrorCode(err) != want {
			t.Errorf("two requests in one second: error = %v, want code %q", err, want)
		}
	}
}
