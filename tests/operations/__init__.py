"""Operations on an existing cluster."""
