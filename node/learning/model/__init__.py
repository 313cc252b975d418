"""How the tensors of any module become the vector x; flat_model.py is the entry."""
