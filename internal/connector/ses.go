package connector

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sesv2"
	"github.com/aws/aws-sdk-go-v2/service/sesv2/types"

	"authd/api"
	"authd/internal/keyclient"
)

// ses is one account at Amazon SES, in one region.
type ses struct {
	client    *sesv2.Client
	connector string // the name of the account
}

// The tags of the identities that authd made. Identities are one list for the whole account. The last two tell another connector, or the
// same one without its disk, which key SES has.
const (
	madeByTag    = "made-by"
	connectorTag = "authd-connector"
	firstKeyTag  = "authd-first-key"
)

const (
	// sesIdentities is how many identities an account can have in one region.
	sesIdentities = 10_000
	sesPage       = 1000
	// sesPace is how often an account can make a call.
	sesPace = time.Second
)

var sesKind = vendorKind{open: openSES, pace: sesPace, room: sesIdentities, noDots: true}

func openSES(o *accountConfig) (vendor, error) {
	if o.Region == "" {
		return nil, errors.New("region: missing: want the region of your SES account, such as eu-central-1")
	}
	account, err := amazonKey(o.AccountKeyFile)
	if err != nil {
		return nil, err
	}
	config := sesv2.Options{Region: o.Region, Credentials: account, Retryer: aws.NopRetryer{}} // the queue repeats calls, because they count
	if o.Endpoint != "" {
		config.BaseEndpoint = &o.Endpoint
	}
	return &ses{sesv2.New(config), o.Name}, nil
}

// amazonKey reads an access key, again for each call. So a new key needs no restart.
func amazonKey(path string) (aws.CredentialsProvider, error) {
	read := func(context.Context) (key aws.Credentials, err error) {
		text, err := accountKey(path)
		if err != nil {
			return key, err
		}
		words := strings.Fields(text)
		if len(words) != 2 {
			return key, &accountError{api.AccountKeyRejected, path + " must have an access key ID and its secret access key, and nothing else"}
		}
		return aws.Credentials{AccessKeyID: words[0], SecretAccessKey: words[1]}, nil
	}
	if _, err := read(context.Background()); err != nil {
		return nil, keyFileError(err)
	}
	return aws.CredentialsProviderFunc(read), nil
}

// accountKey reads what gives access to an account.
func accountKey(path string) (string, error) {
	text, err := keyclient.ReadSecret(path)
	if err != nil {
		return "", &accountError{api.AccountKeyRejected, "the connector cannot read it: " + err.Error()}
	}
	return text, nil
}

// keyFileError is what accountKey says when the connector starts: no vendor has refused anything yet.
func keyFileError(err error) error {
	if e, ok := errors.AsType[*accountError](err); ok {
		return errors.New("account_key_file: " + e.text)
	}
	return err
}

func (s *ses) account(ctx context.Context) error {
	got, err := s.client.GetAccount(ctx, &sesv2.GetAccountInput{})
	switch {
	case err != nil:
		return sesError(err)
	case !got.SendingEnabled:
		return &accountError{api.AccountSuspended, "SES says SendingEnabled: false, EnforcementStatus: " + aws.ToString(got.EnforcementStatus)}
	case !got.ProductionAccessEnabled:
		return &accountError{api.AccountSandbox, "SES says ProductionAccessEnabled: false"}
	}
	return nil
}

func (s *ses) list(ctx context.Context, from string) (page []listedAtVendor, next string, err error) {
	in := &sesv2.ListEmailIdentitiesInput{PageSize: aws.Int32(sesPage)}
	if from != "" {
		in.NextToken = &from
	}
	got, err := s.client.ListEmailIdentities(ctx, in)
	if err != nil {
		return nil, "", sesError(err)
	}
	for _, one := range got.EmailIdentities {
		page = append(page, listedAtVendor{aws.ToString(one.IdentityName), one.SendingEnabled})
	}
	return page, aws.ToString(got.NextToken), nil
}

func (s *ses) read(ctx context.Context, domain string, _ api.SigningKey) (have atVendor, err error) {
	got, err := s.client.GetEmailIdentity(ctx, &sesv2.GetEmailIdentityInput{EmailIdentity: &domain})
	if err != nil {
		return have, sesError(err)
	}
	for _, t := range got.Tags {
		switch value := aws.ToString(t.Value); aws.ToString(t.Key) {
		case madeByTag:
			have.ours = value == "authd"
		case connectorTag:
			have.connector = value
		case firstKeyTag:
			have.first = value
		}
	}
	if d := got.DkimAttributes; d != nil {
		given := d.SigningAttributesOrigin == types.DkimSigningAttributesOriginExternal
		if given && len(d.Tokens) == 1 {
			have.selector = d.Tokens[0]
		}
		have.own = !given
		have.signs = d.Status == types.DkimStatusSuccess && d.SigningEnabled && got.VerifiedForSendingStatus
		have.failed = d.Status == types.DkimStatusFailed
		switch {
		case d.Status == types.DkimStatusSuccess && !d.SigningEnabled:
			have.off = true
			have.reason = "somebody switched DKIM off at SES. To switch it on: aws sesv2 put-email-identity-dkim-attributes --signing-enabled --email-identity " + domain
		case !have.signs && d.Status != types.DkimStatusPending:
			have.reason = "SES says " + string(d.Status) + " of the key's record"
		}
	}
	if v := got.VerificationInfo; v != nil && v.ErrorType != "" && !have.signs {
		have.reason = "SES says " + string(v.ErrorType) + " of the key's record"
	}
	if m := got.MailFromAttributes; m != nil {
		if m.MailFromDomainStatus != types.MailFromDomainStatusFailed { // SES does not search any more, so it must be set again
			have.bounce = aws.ToString(m.MailFromDomain)
		}
		if have.signs && have.bounce != "" && m.MailFromDomainStatus != types.MailFromDomainStatusSuccess {
			have.reason = "SES says " + string(m.MailFromDomainStatus) + " of the bounce host " + have.bounce
		}
	}
	return have, nil
}

func (s *ses) create(ctx context.Context, domain string, k api.SigningKey) error {
	key, err := sesKey(k)
	if err != nil {
		return err
	}
	_, err = s.client.CreateEmailIdentity(ctx, &sesv2.CreateEmailIdentityInput{
		EmailIdentity: &domain, DkimSigningAttributes: key,
		Tags: []types.Tag{
			{Key: aws.String(madeByTag), Value: aws.String("authd")}, {Key: aws.String(connectorTag), Value: &s.connector},
			{Key: aws.String(firstKeyTag), Value: aws.String(api.KeyChecksum(k.PublicKey))},
		},
	})
	return sesError(err)
}

func (s *ses) install(ctx context.Context, domain string, k api.SigningKey) error {
	key, err := sesKey(k)
	if err != nil {
		return err
	}
	_, err = s.client.PutEmailIdentityDkimSigningAttributes(ctx, &sesv2.PutEmailIdentityDkimSigningAttributesInput{
		EmailIdentity: &domain, SigningAttributes: key, SigningAttributesOrigin: types.DkimSigningAttributesOriginExternal,
	})
	return sesError(err)
}

func (s *ses) bounce(ctx context.Context, domain, host string) error {
	_, err := s.client.PutEmailIdentityMailFromAttributes(ctx, &sesv2.PutEmailIdentityMailFromAttributesInput{
		EmailIdentity: &domain, MailFromDomain: &host, BehaviorOnMxFailure: types.BehaviorOnMxFailureUseDefaultValue,
	})
	return sesError(err)
}

// sesKey is a key as SES takes it: one line of base64.
func sesKey(k api.SigningKey) (*types.DkimSigningAttributes, error) {
	const mostBits = 2048
	if k.Bits > mostBits || strings.Contains(k.Selector, ".") {
		return nil, fmt.Errorf("%w: SES takes RSA keys of up to %d bits and selectors without a dot, and %s has %d bits", errRefused, mostBits, k.Selector, k.Bits)
	}
	block, _ := pem.Decode([]byte(k.Key))
	if block == nil {
		return nil, fmt.Errorf("%w: authd's key %s is not PEM", errRefused, k.Selector)
	}
	text := base64.StdEncoding.EncodeToString(block.Bytes)
	return &types.DkimSigningAttributes{DomainSigningSelector: &k.Selector, DomainSigningPrivateKey: &text}, nil
}

// amazonProblems are Amazon's names of errors that are about the whole account.
var amazonProblems = map[string]string{
	"ExpiredToken": api.AccountKeyRejected, "ExpiredTokenException": api.AccountKeyRejected, "UnrecognizedClientException": api.AccountKeyRejected,
	"InvalidClientTokenId": api.AccountKeyRejected, "InvalidSignatureException": api.AccountKeyRejected, "SignatureDoesNotMatch": api.AccountKeyRejected,
	"IncompleteSignature": api.AccountKeyRejected, "MissingAuthenticationToken": api.AccountKeyRejected, "MissingAuthenticationTokenException": api.AccountKeyRejected,
	"AccessDenied": api.AccountMissingPermission, "AccessDeniedException": api.AccountMissingPermission, "NotAuthorized": api.AccountMissingPermission,
	"AccountSuspendedException": api.AccountSuspended, "SendingPausedException": api.AccountSuspended, "LimitExceededException": api.AccountFull,
}

// sesError says what an error means for the queue.
func sesError(err error) error {
	if err == nil {
		return nil
	}
	if ours, ok := errors.AsType[*accountError](err); ok { // the access key cannot be read
		return ours
	}
	code, message := cloudCode(err)
	if problem := amazonProblems[code]; problem != "" {
		return &accountError{problem, cmp.Or(message, code)}
	}
	switch code {
	case "NotFoundException":
		return errUnknown
	case "AlreadyExistsException":
		return errExists
	case "BadRequestException":
		return fmt.Errorf("%w: %s", errRefused, message)
	case "TooManyRequestsException", "Throttling", "ThrottlingException":
		return fmt.Errorf("%w: %w", errBusy, err)
	}
	if e, ok := errors.AsType[interface {
		error
		HTTPStatusCode() int
	}](err); ok && (e.HTTPStatusCode() == http.StatusUnauthorized || e.HTTPStatusCode() == http.StatusForbidden) {
		return &accountError{api.AccountKeyRejected, lastWords(err)}
	}
	return err
}

// missing implements checker.
func (s *ses) missing(ctx context.Context, o *accountConfig, to io.Writer) []error {
	wrong := s.rights(ctx, o.BounceHost)
	if err := paced(ctx, sesPace, func() error { return s.account(ctx) }); err != nil {
		wrong = append(wrong, err)
	}
	count, err := s.identities(ctx)
	if err == nil {
		_, err = fmt.Fprintf(to, "%s: %d of %d identities in %s are used\n", o.Name, count, sesIdentities, o.Region)
	}
	if count >= sesIdentities {
		err = &accountError{api.AccountFull, fmt.Sprintf("SES allows %d identities in %s", sesIdentities, o.Region)}
	}
	if err != nil {
		wrong = append(wrong, err)
	}
	return wrong
}

// rights makes all calls that change something, for a domain that does not exist and with a key that is none. So SES changes
// nothing. It refuses the call for another reason if the access key lacks the right.
func (s *ses) rights(ctx context.Context, bounces bool) (missing []error) {
	calls := []func() error{
		func() error { return s.create(ctx, nobodys, noKey()) },
		func() error { return s.install(ctx, nobodys, noKey()) },
	}
	if bounces {
		calls = append(calls, func() error { return s.bounce(ctx, nobodys, "bounce."+nobodys) })
	}
	for _, call := range calls {
		if err := paced(ctx, sesPace, call); err != nil && !errors.Is(err, errUnknown) && !errors.Is(err, errRefused) {
			missing = append(missing, err)
		}
	}
	return missing
}

// identities counts those of the account in this region, whoever made them.
func (s *ses) identities(ctx context.Context) (count int, err error) {
	next := ""
	for range sesIdentities/sesPage + 1 {
		var page []listedAtVendor
		if err := paced(ctx, sesPace, func() (err error) {
			page, next, err = s.list(ctx, next)
			return err
		}); err != nil {
			return 0, err
		}
		if count += len(page); next == "" {
			break
		}
	}
	return count, nil
}

// cloudCode returns the code and message of an AWS API error, or empty strings for other errors.
func cloudCode(err error) (code, message string) {
	if e, ok := errors.AsType[interface {
		error
		ErrorCode() string
		ErrorMessage() string
	}](err); ok {
		return e.ErrorCode(), e.ErrorMessage()
	}
	return "", ""
}
