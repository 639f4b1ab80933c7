"""The wheel and its compiled modules. All other tests run the uncompiled sources."""
