"""What several plugins share. It imports none of them."""
