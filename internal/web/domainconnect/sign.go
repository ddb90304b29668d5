package domainconnect

import (
	"crypto"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"

	"authd/api"
)

// A Key signs Domain Connect URLs. Providers look up its public key at the label Host below the
// template's SyncPubKeyDomain.
type Key struct {
	Host    string
	Private crypto.Signer // must be an RSA key
}

// accountParam is the query parameter for the name that a provider shows next to the platform's
// when the template is shared.
const accountParam = "providerName"

// publicKeyFragmentLen is the number of base64 characters of the public key in each TXT record.
// Providers read only a record's first string, which holds at most 255 bytes.
const publicKeyFragmentLen = 200

// PublicKeyRecords returns the TXT records that publish a public key in the Domain Connect format.
func PublicKeyRecords(public crypto.PublicKey) ([]string, error) {
	der, err := x509.MarshalPKIXPublicKey(public)
	if err != nil {
		return nil, fmt.Errorf("encode public key: %w", err)
	}
	var texts []string
	for part := range slices.Chunk([]byte(base64.StdEncoding.EncodeToString(der)), publicKeyFragmentLen) {
		texts = append(texts, "p="+strconv.Itoa(len(texts)+1)+",a=RS256,d="+string(part))
	}
	return texts, nil
}

// SignedURL returns the URL of the provider's page on which a customer reviews and approves the
// change. The provider then redirects to redirectURI, or closes the window if that is empty.
//
// Anyone can open an account and send its URL to the owner of another domain. The URL therefore
// names the account, and the signature covers that name.
func (k Key) SignedURL(s Settings, a ApplyRequest, redirectURI string) (string, error) {
	if a.Account == "" {
		return "", errors.New("sign Domain Connect URL: missing name of the sending account")
	}
	values := url.Values{"domain": {a.Domain}, idTemplateVariable: {a.ID}, accountParam: {a.Account}}
	if a.LabelSuffix != "" {
		values.Set(suffixTemplateVariable, a.LabelSuffix)
	}
	if a.Host != "" {
		values.Set("host", a.Host)
	}
	if redirectURI != "" {
		values.Set("redirect_uri", redirectURI)
	}
	// Sign exactly the query that is sent. Encode sorts it, as some providers do before they
	// verify.
	query := values.Encode()
	digest := sha256.Sum256([]byte(query))
	signature, err := k.Private.Sign(nil, digest[:], crypto.SHA256) // PKCS #1 v1.5 needs no randomness
	if err != nil {
		return "", fmt.Errorf("sign Domain Connect URL: %w", err)
	}
	return s.SyncUXURL + TemplatePath(a.Template) + "/apply?" + query +
		"&key=" + url.QueryEscape(k.Host) + "&sig=" + url.QueryEscape(base64.StdEncoding.EncodeToString(signature)), nil
}

// TemplatePath returns the URL path of a template at a provider.
func TemplatePath(t api.DomainConnectTemplate) string {
	return "/v2/domainTemplates/providers/" + url.PathEscape(t.ProviderID) + "/services/" + url.PathEscape(t.ServiceID)
}
