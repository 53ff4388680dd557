package quorate

import (
	"crypto/tls"
	"crypto/x509"
	"net/http/httptest"
	"testing"
)

func TestAHandshakeTakesOneRoundTrip(t *testing.T) {
	server := httptest.NewUnstartedServer(nil)
	// These are the key exchanges of a Quorate server.
	server.TLS = &tls.Config{CurvePreferences: []tls.CurveID{tls.X25519, tls.CurveP256}}
	server.StartTLS()
	defer server.Close()
	access, err := newAccess(Config{})
	if err != nil {
		t.Fatal(err)
	}
	access.roots = x509.NewCertPool()
	access.roots.AddCert(server.Certificate())
	resolver := newResolver(&serverList{}, nil)
	defer resolver.cancel()

	conn, err := access.dialTLS(resolver)(t.Context(), "tcp", server.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if conn.(*tls.Conn).ConnectionState().HelloRetryRequest {
		t.Fatal("the server had to ask for another key")
	}
}
