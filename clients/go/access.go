package quorate

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base32"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
)

var (
	tokenPattern = regexp.MustCompile(`^[!-~]+$`)
	errUntrusted = errors.New("the server isn't in the cluster of the access token. " +
		"Check the address and the token, or set QUEUE_CA_FILE if a proxy ends TLS")
)

// access holds the access token, and decides which servers to trust.
type access struct {
	current atomic.Pointer[string]
	file    string
	// hasCAFile means that roots are trusted instead of the token's pin. Nil roots are those of the system.
	hasCAFile bool
	roots     *x509.CertPool
}

func newAccess(config Config) (*access, error) {
	a, token := &access{hasCAFile: config.CAFile != ""}, strings.TrimSpace(config.AccessToken)
	if token == "" && config.AccessTokenFile != "" {
		a.file = config.AccessTokenFile
		data, err := os.ReadFile(a.file)
		if pathErr := (*fs.PathError)(nil); errors.As(err, &pathErr) {
			// The message leaves out the path, which may be a token in the wrong setting.
			return nil, fmt.Errorf("quorate: can't read the access token's file (QUEUE_ACCESS_TOKEN_FILE): %w", pathErr.Err)
		}
		token = tokenIn(data)
	}
	if (token != "" || a.file != "") && !isToken(token) {
		return nil, errors.New("quorate: the access token is empty, truncated or contains spaces")
	}
	a.current.Store(&token)
	if a.hasCAFile && config.CAFile != "system" {
		pem, err := os.ReadFile(config.CAFile)
		if err != nil {
			return nil, fmt.Errorf("quorate: can't read the CA file: %w", err)
		}
		if a.roots = x509.NewCertPool(); !a.roots.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("quorate: the CA file %s has no PEM certificate", config.CAFile)
		}
	}
	return a, nil
}

// tokenIn returns the token in a file's content. Editors on Windows may begin the file with a byte order mark.
func tokenIn(data []byte) string {
	return strings.TrimSpace(strings.TrimPrefix(string(data), "\uFEFF"))
}

func (a *access) token() string { return *a.current.Load() }

// reload reads the token's file, and reports whether the token now differs from the rejected one.
func (a *access) reload(rejected string) bool {
	// A pipe can't be read again.
	if info, err := os.Stat(a.file); err == nil && info.Mode().IsRegular() {
		data, _ := os.ReadFile(a.file)
		if token := tokenIn(data); isToken(token) {
			a.current.Store(&token)
		}
	}
	return a.token() != rejected
}

// mask hides the token's secret in a text. The short token of an access file may be an ordinary word.
func (a *access) mask(text string) string {
	secret := a.token()
	if pin := pinOf(secret); pin != "" {
		secret = secret[len("q1_")+len(pin)+1:]
	}
	if len(secret) < 8 {
		return text
	}
	return strings.ReplaceAll(text, secret, "***")
}

func isToken(token string) bool {
	return tokenPattern.MatchString(token) && (pinOf(token) != "" || !strings.HasPrefix(token, "q1_"))
}

// pinOf returns the PIN of a token q1_PIN_SECRET, or "".
func pinOf(token string) string {
	if rest, ok := strings.CutPrefix(token, "q1_"); ok {
		if pin, secret, _ := strings.Cut(rest, "_"); len(pin) == 52 && secret != "" {
			return pin
		}
	}
	return ""
}

func pinOfCertificate(der []byte) string {
	hash := sha256.Sum256(der)
	return strings.ToLower(base32.StdEncoding.WithPadding(base32.NoPadding).EncodeToString(hash[:]))
}

// keyExchanges makes the first message of a handshake offer a key for X25519. Go's default offers P-384 instead, which the servers
// lack, so each connection would take another round trip and twice the CPU time.
var keyExchanges = []tls.CurveID{tls.X25519MLKEM768, tls.X25519, tls.CurveP256, tls.CurveP384, tls.CurveP521}

func (a *access) dialTLS(r *resolver) func(ctx context.Context, network, address string) (net.Conn, error) {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := r.dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		host, _, _ := net.SplitHostPort(address)
		config := &tls.Config{ServerName: host, RootCAs: a.roots, MinVersion: tls.VersionTLS12, CurvePreferences: keyExchanges}
		if pin := strings.ToLower(pinOf(a.token())); pin != "" && !a.hasCAFile {
			// The CA is known only once the server has sent it, so verifyPinned replaces the built-in verification.
			config.ServerName, config.InsecureSkipVerify = pin+".quorate.internal", true
			config.VerifyConnection = func(state tls.ConnectionState) error { return verifyPinned(state.PeerCertificates, pin) }
		}
		ctx, cancel := context.WithTimeout(ctx, dialTimeout)
		defer cancel()
		defer context.AfterFunc(r.ctx, cancel)()
		secured := tls.Client(conn, config)
		if err := secured.HandshakeContext(ctx); err != nil {
			conn.Close()
			return nil, err
		}
		return secured, nil
	}
}

// verifyPinned accepts a chain that contains the pinned CA, and whose leaf that CA has issued for the cluster's name.
func verifyPinned(chain []*x509.Certificate, pin string) error {
	roots := x509.NewCertPool()
	for _, certificate := range chain {
		if pinOfCertificate(certificate.Raw) == pin {
			roots.AddCert(certificate)
		}
	}
	if _, err := chain[0].Verify(x509.VerifyOptions{Roots: roots, DNSName: pin + ".quorate.internal"}); err != nil {
		return fmt.Errorf("%w (%v)", errUntrusted, err)
	}
	return nil
}
